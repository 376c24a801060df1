//! Open vSwitch's userspace data path, without DPDK, between two nodes.
//!
//! Each node has a learning bridge `br-int` with a TAP device per pod and a VXLAN port, and a bridge
//! `br-phy` with the node's device and underlay address.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use lab::{Family, Interrupt, Namespace, Plan, Wait};
use test_support::common::ovs::Ovs;
pub(super) use test_support::common::ovs::PROGRAMS;

use super::super::tools;
use super::{Ground, LINK, VXLAN_OVERHEAD};

/// Timeout for a device to appear.
const LIMIT: Duration = Duration::from_secs(20);

pub(super) fn join(ground: &mut Ground, interrupt: &Interrupt) -> Result<()> {
    for node in 0..2 {
        let ovs = Ovs::start(&ground.lab, &ground.lab.nodes()[node].name);
        take_link(ground, node, &ovs, interrupt)?;

        let remote = ground.underlay(1 - node)?;
        ovs.vsctl(&format!(
            "add-br br-int -- set bridge br-int datapath_type=netdev \
             -- add-port br-int vx -- set interface vx type=vxlan options:remote_ip={remote}"
        ));

        for pod in 0..ground.layout.pods_per_node {
            add_pod(ground, node, pod, &ovs, interrupt)?;
        }
        ground.daemons.push(Box::new(ovs));
    }
    Ok(())
}

/// Tunnel packets leave only through a bridge that has the local address.
fn take_link(ground: &Ground, node: usize, ovs: &Ovs, interrupt: &Interrupt) -> Result<()> {
    let mtu = ground.wire.mtu();
    ovs.vsctl(&format!(
        "add-br br-phy -- set bridge br-phy datapath_type=netdev -- add-port br-phy {LINK} \
         -- set interface {LINK} mtu_request={mtu} -- set interface br-phy mtu_request={mtu}"
    ));

    // The host must not answer ARP with the MAC address of the bridge's port.
    let own = Plan::node(Family::V4, ground.lab.nodes()[node].number);
    let script = format!(
        "link set br-phy up\nlink set {LINK} arp off\naddress flush dev {LINK}\naddress add {own} dev br-phy\n"
    );
    configure(&ground.node(node)?, &script, interrupt)
}

/// Open vSwitch keeps a TAP device open after it has moved into a pod.
fn add_pod(
    ground: &mut Ground,
    node: usize,
    pod: u8,
    ovs: &Ovs,
    interrupt: &Interrupt,
) -> Result<()> {
    let address = IpAddr::from([10, 244, ground.lab.nodes()[node].number, pod + 2]);
    let namespace = ground.make_pod(node, vec![address])?.namespace;

    ovs.vsctl(&format!("add-port br-int tap{pod} -- set interface tap{pod} type=internal"));
    let script = format!("link set tap{pod} netns {} name eth0\n", namespace.path().display());
    configure(&ground.node(node)?, &script, interrupt)?;

    let mtu = ground.wire.mtu() - VXLAN_OVERHEAD;
    tools::ip(
        &namespace,
        &format!("link set eth0 mtu {mtu} up\naddress add {address}/16 dev eth0\n"),
    )
}

/// Runs a script as soon as the device of its first line exists.
fn configure(namespace: &Namespace, script: &str, interrupt: &Interrupt) -> Result<()> {
    interrupt.wait_for(LIMIT, || {
        Ok(match tools::ip(namespace, script) {
            Ok(()) => Wait::Done(()),
            Err(error) => Wait::NotYet(format!("{error:#}")),
        })
    })
}
