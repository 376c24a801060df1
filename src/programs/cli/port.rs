//! `weft port`: host interfaces attached as switch ports.

use std::io::{self, Write};
use std::net::IpAddr;

use anyhow::Result;
use api::ports::{AddedPort, PortSpec};
use clap::{Args, Subcommand};
use ipnetwork::IpNetwork;
use vswitch::mac::Mac;

use super::args::{OutputArgs, TargetArgs};

/// Attach virtual machines and other host interfaces to the switch
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft port add db0 --create --name db --label app=db
  sudo weft port add vnet0 52:54:00:12:34:56    an existing TAP device
  sudo weft port remove vnet0
  weft port add tap0 --create --node n1         a device in a node of the lab `lab`")]
pub(super) struct PortArgs {
    #[command(subcommand)]
    command: PortCommand,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Subcommand)]
enum PortCommand {
    /// Attach an interface as a port and show its allocated addresses
    ///
    /// A port with --create, --name, --prefix or --segment is restored after a reboot. Repeat the
    /// command to change its name, labels or prefixes.
    #[command(after_help = "\
Examples:
  sudo weft port add db0 --create --name db --label app=db --address 10.244.1.50
  sudo weft port add lan0 --create --segment lan")]
    Add(Box<AddArgs>),
    /// Detach a port, and delete its interface if `weft port add` created it
    #[command(after_help = "Example:\n  sudo weft port remove vnet0")]
    Remove {
        /// Host interface
        device: String,
    },
}

#[derive(Debug, Args)]
struct AddArgs {
    /// Host interface: a TAP device, or the host end of a veth pair
    device: String,
    /// MAC address of the guest interface [default with --create: random]
    #[arg(required_unless_present_any = ["create", "segment"])]
    mac: Option<Mac>,
    /// Create the interface as a TAP device
    #[arg(long)]
    create: bool,
    /// With --create: ID of the user that may open the device [default: 0]
    #[arg(long, value_name = "UID", requires = "create")]
    owner: Option<u32>,
    /// Name for DNS, Services and policies
    #[arg(long)]
    name: Option<String>,
    /// Namespace of the name [default: default]
    #[arg(long, requires = "name")]
    namespace: Option<String>,
    /// Label for Services and policies (repeatable)
    #[arg(long, value_name = "KEY=VALUE", requires = "name", value_parser = label)]
    label: Vec<(String, String)>,
    /// Fixed address from this node's subnet (one per family)
    #[arg(long, value_name = "IP", requires = "name")]
    address: Vec<IpAddr>,
    /// Route this range to the guest and let it send from it (repeatable)
    #[arg(long, value_name = "CIDR")]
    prefix: Vec<IpNetwork>,
    /// Join this L2 segment instead of the routed network
    #[arg(long, value_name = "NAME", conflicts_with_all = ["mac", "name", "prefix"])]
    segment: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    overlay::pods::label_fault(key, value)
        .map_or_else(|| Ok((key.to_owned(), value.to_owned())), Err)
}

pub(super) fn run(arguments: &PortArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.target.admin()?;
    match &arguments.command {
        PortCommand::Add(add) => {
            let added = admin.add_port_with(&PortSpec {
                device: add.device.clone(),
                mac: add.mac,
                create_for: add.create.then(|| add.owner.unwrap_or(0)),
                name: add.name.clone(),
                namespace: add.namespace.clone(),
                labels: add.label.iter().cloned().collect(),
                addresses: add.address.clone(),
                prefixes: add.prefix.clone(),
                segment: add.segment.clone(),
            })?;
            add.output.print(&added, out, |out| show(&add.device, &added, out))
        }
        PortCommand::Remove { device } => {
            admin.remove_port(device)?;
            writeln!(out, "detached {device}")?;
            Ok(())
        }
    }
}

fn show(device: &str, added: &AddedPort, out: &mut impl Write) -> io::Result<()> {
    let port = match added {
        AddedPort::Routed(port) => port,
        AddedPort::Member(segment) => {
            return writeln!(out, "attached {device} to the segment {}", segment.name);
        }
        _ => return writeln!(out, "attached {device}"),
    };
    writeln!(out, "attached {device}. Use DHCP in the guest, or configure:")?;
    writeln!(out, "  mac      {}", port.mac)?;
    for address in &port.addresses {
        writeln!(out, "  address  {}", IpNetwork::from(*address))?;
    }
    for gateway in &port.gateways {
        writeln!(out, "  gateway  {gateway} (on link)")?;
    }
    writeln!(out, "  mtu      {}", port.mtu)
}
