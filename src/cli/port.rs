//! `weft port`: host interfaces attached as switch ports.

use std::io::Write;

use anyhow::Result;
use clap::{Args, Subcommand};
use vswitch::mac::Mac;

use super::args::{OutputArgs, TargetArgs};
use crate::api::PortRequest;

/// Attach existing host interfaces to the switch, for virtual machines or other runtimes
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
    /// Attach an interface as a port and show its allocated addresses
    #[command(after_help = "Example:\n  sudo weft port add vnet0 52:54:00:12:34:56")]
    Add {
        /// Host interface: the host end of a veth pair, or a tap
        device: String,
        /// MAC address of the guest interface
        mac: Mac,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Detach a port without deleting the interface
    #[command(after_help = "Example:\n  sudo weft port remove vnet0")]
    Remove {
        /// Host interface
        device: String,
    },
}

pub(super) fn run(arguments: &PortArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.target.admin()?;
    match &arguments.command {
        PortCommand::Add { device, mac, output } => {
            let port = admin.add_port(&PortRequest { device: device.clone(), mac: *mac })?;
            output.print(&port, out, |out| {
                writeln!(out, "attached {device}. Configure the guest interface with:")?;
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
            writeln!(out, "detached {device}")?;
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::{Cli, Command};

    #[test]
    fn lab_node_flags_are_accepted_in_any_position() {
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
        assert!(Cli::try_parse_from(both).is_err(), "--node conflicts with --socket");
    }
}
