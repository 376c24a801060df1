//! Changes that an administrator or another program makes to a node's host.

use std::fs;

use anyhow::Result;
use model::cluster::Node;
use model::operation::{Adjustment, Damage};
use model::route::Family;

use crate::addresses::{FLOATING, POD_RANGES, SERVICE_RANGES, external, on_underlay};
use crate::testbed::{Testbed, shell};

impl Testbed {
    /// Earlier damage may not have been repaired yet, so the target of a command may be missing.
    pub(crate) fn damage(&self, node: Node, damage: Damage) -> Result<()> {
        self.wait_until_ready(node)?;

        let pods = POD_RANGES[0];
        let script = match damage {
            Damage::FlushRuleset => "nft flush ruleset".to_owned(),
            Damage::ReloadFirewall => format!(
                "nft 'flush ruleset; table ip firewall {{ chain out {{ type nat hook postrouting priority srcnat; \
                 oifname eth0 ip saddr {pods} masquerade; }}; }}'"
            ),
            Damage::DeleteInterface => "! ip link show weft0 || ip link delete weft0".to_owned(),
            Damage::DeleteRoutes => {
                format!("ip route flush {pods}; ip route flush {}", SERVICE_RANGES[0])
            }
            Damage::DisableForwarding => "sysctl -w net.ipv4.ip_forward=0".to_owned(),
        };
        shell(&self.namespace(node), &script)
    }

    /// A routing rule and a filter are added if they are missing, and otherwise removed.
    pub(crate) fn adjust(&self, node: Node, adjustment: Adjustment) -> Result<()> {
        self.wait_until_ready(node)?;

        let script = match adjustment {
            Adjustment::RoutingRule => "ip rule del priority 77 || ip rule add iif lo lookup 77 priority 77",
            Adjustment::TcFilter => {
                "tc qdisc show dev eth0 | grep -q 'ingress\\|clsact' || tc qdisc add dev eth0 ingress
                 tc filter del dev eth0 ingress prio 7 || tc filter add dev eth0 ingress prio 7 u32 match u32 0 0 flowid :1"
            }
            Adjustment::Capture => return self.weft(node, &["capture", "--duration", "1"]).map(drop),
        };
        shell(&self.namespace(node), script)
    }

    /// Gives the node the firewall that the model has now.
    pub(crate) fn load_firewall(&self, node: Node) -> Result<()> {
        let client = external(Family::V4);
        let rule =
            format!("ct direction original ip saddr {client} ip daddr {} drop;", POD_RANGES[0]);
        let rule = if self.world().has_firewall { &rule } else { "" };

        let chain = format!("chain forward {{ type filter hook forward priority filter; {rule} }}");
        let script =
            format!("nft 'table ip guard; flush table ip guard; table ip guard {{ {chain}; }}'");
        shell(&self.namespace(node), &script)
    }

    pub(crate) fn toggle_mtu(&mut self, node: Node) -> Result<()> {
        let mtu = if self.world().narrow.contains(&node) { 1400 } else { 1500 };
        self.lab.set_mtu(&node.to_string(), mtu)
    }

    pub(crate) fn renumber(&self, node: Node) -> Result<()> {
        let old = self.addresses().nodes[&node].underlay;
        let first = on_underlay(node.0);
        let new = if old == first { on_underlay(node.0 + 10) } else { first };

        self.edit_addresses(|addresses| {
            addresses.nodes.get_mut(&node).unwrap().others.extend([old, new]);
        });
        let script = format!(
            "ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0; \
             ip route replace default via 192.168.77.254"
        );
        shell(&self.namespace(node), &script)?;

        self.edit_addresses(|addresses| addresses.nodes.get_mut(&node).unwrap().underlay = new);
        Ok(())
    }

    pub(crate) fn move_address(&self, from: Option<Node>, to: Node) -> Result<()> {
        if let Some(from) = from {
            shell(&self.namespace(from), &format!("ip address del {FLOATING}/24 dev eth0"))?;
        }
        shell(&self.namespace(to), &format!("ip address add {FLOATING}/24 dev eth0"))?;

        // This stands in for a gratuitous ARP.
        let forget = format!("ip neighbor flush to {FLOATING}");
        self.cluster.nodes().try_for_each(|node| shell(&self.namespace(node), &forget))
    }

    /// Does what `weft status` asks of an administrator after a state file was damaged.
    pub(crate) fn clean_up_hosts(&self) -> Result<()> {
        for node in self.cluster.nodes() {
            for entry in fs::read_dir(self.node_dir(node).join("state"))? {
                let path = entry?.path();
                if path.extension().is_some_and(|extension| extension == "damaged") {
                    fs::remove_file(path)?;
                }
            }
        }
        Ok(())
    }
}
