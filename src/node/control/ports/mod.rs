//! `weft port add`: virtual machines on the routed network, and members of L2 segments.

mod devices;
mod file;
mod guests;
mod pod_members;
mod segments;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use api::ports::PortSpec;
use cni::link::{Netlink, keep_host_off};
use conf::cluster::names;
use vswitch::device::tap::Tap;
use vswitch::device::veth::Veth;

pub(super) use self::devices::{DeviceHost, HostDevices};
pub(crate) use self::file::remove_all;
use self::file::{SavedPort, SavedPorts};
pub(super) use self::guests::GuestRequest;
use super::cluster::ClusterView;
use super::context::Context;
use super::node::NodeState;
use super::pods::LocalPods;
use super::pods::device::device_attachment;
use ::segments::Segments;

/// Maximum number of saved ports, including segment members.
const PORTS_MAX: usize = 4096;
/// The smallest MTU of the devices that Weft creates, which is the default of guests.
const ETHERNET_MTU: u16 = 1500;

#[derive(Debug, Default)]
pub(super) struct Ports {
    saved: SavedPorts,
    /// Why the file cannot be read. It is then left as it is.
    unreadable: Option<String>,
    /// The open devices of segment members.
    members: BTreeMap<String, Arc<Veth>>,
    /// The bridges, while there are members.
    segments: Option<Segments>,
    /// When routers were last advertised to guests.
    advertised: Option<Instant>,
}

impl Ports {
    pub(super) fn has_segments(&self) -> bool {
        self.segments.is_some()
    }
}

/// The ports, with the parts against which they are checked.
pub(crate) struct PortTable<'a> {
    pub(super) ports: &'a mut Ports,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) pods: &'a LocalPods,
}

impl PortTable<'_> {
    /// Whether a device has addresses on the routed network.
    fn is_routed(&self, device: &str) -> bool {
        self.pods.ipam().get(&device_attachment(device)).is_some()
    }

    /// Returns the saved ports whose device is not open.
    fn closed(&self) -> Vec<SavedPort> {
        let is_open = |device: &String| {
            self.ports.members.contains_key(device)
                || self.pods.attached().contains_key(&device_attachment(device))
        };
        let closed = self.ports.saved.iter().filter(|(device, _)| !is_open(device));
        closed.map(|(_, port)| port.clone()).collect()
    }

    fn check_port(&self, spec: &PortSpec) -> Result<()> {
        let PortSpec { device, name, namespace, labels, .. } = spec;
        ensure!(
            (1..16).contains(&device.len()),
            "the device name {device:.40?} must have 1 to 15 bytes"
        );
        for (what, text) in [("name", name), ("namespace", namespace)] {
            let fault = text.as_deref().and_then(|text| names::dns1123_label(text).err());
            fault.map_or(Ok(()), |why| Err(anyhow::anyhow!("invalid {what}: {why}")))?;
        }
        ensure!(
            name.is_some() || (labels.is_empty() && namespace.is_none()),
            "labels and a namespace need a name"
        );
        match &spec.segment {
            Some(segment) => self.check_member(spec, segment),
            None => self.check_guest(spec),
        }
    }

    fn create_tap(&self, spec: &PortSpec) -> Result<()> {
        let Some(owner) = spec.create_for else { return Ok(()) };
        let mut netlink = Netlink::open()?;
        if netlink.find_link(&spec.device)?.is_none() {
            let released = Tap::open(&spec.device)?.release_to(owner);
            released.with_context(|| format!("cannot give {} to the user {owner}", spec.device))?;
            keep_host_off(&spec.device)?;
            let index = netlink.link(&spec.device)?.index;
            netlink.set_mtu(index, self.node.pod_mtu().max(ETHERNET_MTU).into())?;
            netlink.set_up(index)?;
        }
        Ok(())
    }

    /// Saves a port. One that has only a device and a MAC address ends with a reboot, because
    /// hypervisors reuse such device names.
    fn save_port(&mut self, port: SavedPort) -> Result<()> {
        let PortSpec { device, create_for, name, prefixes, segment, .. } = &port.spec;
        let is_lasting =
            create_for.is_some() || name.is_some() || segment.is_some() || !prefixes.is_empty();
        let (mut ports, device) = (self.ports.saved.clone(), device.clone());
        if is_lasting || ports.contains_key(&device) {
            ports.insert(device, port);
        }
        ensure!(ports.len() <= PORTS_MAX, "this node has reached its limit of {PORTS_MAX} ports");
        self.save_ports(ports)
    }

    fn save_ports(&mut self, ports: SavedPorts) -> Result<()> {
        if ports != self.ports.saved {
            if let Some(why) = &self.ports.unreadable {
                bail!("{why}");
            }
            file::save(&self.cx.config.paths.state, &ports)?;
            self.ports.saved = ports;
            self.advertise_prefixes();
            self.configure_segments();
        }
        Ok(())
    }

    /// Reads the saved ports. Call this once this daemon owns the node.
    pub(super) fn load(&mut self) {
        match file::load(&self.cx.config.paths.state) {
            Ok(ports) => self.ports.saved = ports,
            Err(error) => {
                let advice = "Repair or remove it, and restart weftd";
                self.ports.unreadable =
                    Some(format!("{error:#}. Its ports are not restored. {advice}"));
            }
        }
        self.advertise_prefixes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    fn router(device: &str, prefix: &str) -> PortSpec {
        let (mac, prefixes) =
            (Some("52:54:00:00:00:01".parse().unwrap()), vec![prefix.parse().unwrap()]);
        PortSpec { device: device.to_owned(), mac, prefixes, ..PortSpec::default() }
    }

    #[test]
    fn a_saved_prefix_is_taken_after_a_restart() {
        let Parts { cx, node, cluster, pods, .. } = &mut Parts::new("");
        let spec = router("tap0", "192.0.2.0/24");
        let mut before = PortTable { ports: &mut Ports::default(), cx, node, cluster, pods };
        before.save_port(SavedPort { spec: spec.clone(), pod: None, had_ipv6: false }).unwrap();

        let mut after = PortTable { ports: &mut Ports::default(), cx, node, cluster, pods };
        after.load();
        assert_eq!(after.closed()[0].spec, spec);
        after.check_port(&spec).unwrap();
        let error = after.check_port(&router("tap1", "192.0.2.0/24")).unwrap_err();
        assert!(error.to_string().contains("already routed"), "{error}");
    }
}
