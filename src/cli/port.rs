//! `weft port`: interfaces of the host that are ports of the switch.

use std::io::Write;

use anyhow::Result;
use clap::{Args, Subcommand};
use vswitch::mac::Mac;

use super::args::{OutputArgs, TargetArgs};
use crate::api::PortRequest;

/// Makes existing interfaces of the host ports of the switch: virtual machines, other runtimes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft port add vnet0 52:54:00:12:34:56    a virtual machine's tap
  sudo weft port remove vnet0
  weft port add tap0 52:54:00:12:34:56 --node n1    a device in a node of the lab `lab`")]
pub(super) struct PortArgs {
    #[command(subcommand)]
    command: PortCommand,

    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum PortCommand {
    /// Makes an interface a port and shows the addresses it was given
    #[command(after_help = "Example:\n  sudo weft port add vnet0 52:54:00:12:34:56")]
    Add {
        /// The host's interface: its end of a veth pair, or a tap
        device: String,
        /// MAC address of the interface behind it
        mac: Mac,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Takes the port away; the interface itself stays
    #[command(after_help = "Example:\n  sudo weft port remove vnet0")]
    Remove {
        /// The host's interface
        device: String,
    },
}

pub(super) fn run(arguments: &PortArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.target.admin()?;
    match &arguments.command {
        PortCommand::Add { device, mac, output } => {
            let port = admin.add_port(&PortRequest { device: device.clone(), mac: *mac })?;
            output.print(&port, out, |out| {
                writeln!(out, "{device} is a port. Configure behind it:")?;
                for address in &port.addresses {
                    writeln!(
                        out,
                        "  address  {address}/{}",
                        if address.is_ipv4() { 32 } else { 128 }
                    )?;
                }
                for gateway in &port.gateways {
                    writeln!(out, "  gateway  {gateway} (on link)")?;
                }
                writeln!(out, "  mtu      {}", port.mtu)
            })
        }
        PortCommand::Remove { device } => {
            admin.remove_port(device)?;
            writeln!(out, "{device} is no port any more")?;
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::{Cli, Command};

    #[test]
    fn a_port_may_be_of_a_node_of_a_lab_wherever_that_is_said() {
        let words = ["port", "add", "tap0", "52:54:00:12:34:56"];
        let node = ["--node", "n1", "--lab", "r"];
        for place in [1, 2, 3, 4] {
            let (before, after) = words.split_at(place);
            let line = ["weft"].iter().chain(before).chain(&node).chain(after);
            let cli = Cli::try_parse_from(line).unwrap_or_else(|error| panic!("{place}: {error}"));
            let Command::Port(port) = cli.command else { panic!("{cli:?}") };
            assert_eq!(port.target.node.as_deref(), Some("n1"), "{place}");
            assert_eq!(port.target.lab.as_deref(), Some("r"), "{place}");
        }
        let both = ["weft", "port", "remove", "tap0", "--node", "n1", "--socket", "/x"];
        assert!(Cli::try_parse_from(both).is_err(), "a node of a lab has its own socket");
    }
}
