//! The protocols of objects and of the switch.

use vswitch::service::Protocol;

/// Converts a protocol to the switch's type.
pub fn protocol_of(protocol: conf::cluster::Protocol) -> Protocol {
    match protocol {
        conf::cluster::Protocol::Tcp => Protocol::Tcp,
        conf::cluster::Protocol::Udp => Protocol::Udp,
        conf::cluster::Protocol::Sctp => Protocol::Sctp,
    }
}
