//! The fixed addresses of a lab file: node N has subnet N of the pod ranges.
//!
//! A lab thus has the same addresses in every run, and its nodes need not wait for competing claims.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use overlay::config::LeaseConfig;

use super::{Fault, LabFile, check, require};
use crate::config::LabConfig;
use crate::daemon;

/// The least that `[lease]` allows.
const CLAIM_MS: u32 = 100;

impl LabFile {
    /// Returns the settings of each node that has fixed subnets.
    pub(super) fn subnet_settings(&self, config: &LabConfig) -> BTreeMap<String, String> {
        let settings = |(node, subnets): (String, Vec<IpNetwork>)| {
            // The lab reads the settings of `n1` without those of its cluster, so they name its ranges.
            let ranges = serde_json::json!(self.lease_of(&node, config)?.ranges);
            let fixed = serde_json::json!(subnets);
            let text = format!(
                "[lease]\nranges = {ranges}\nfixed = {fixed}\n\
                 claim_wait_ms = {CLAIM_MS}\nclaim_confirm_ms = {CLAIM_MS}\n"
            );
            Some((node, text))
        };
        self.subnets(config).into_iter().filter_map(settings).collect()
    }

    /// Returns `None` for settings that `validate` rejects.
    fn lease_of(&self, node: &str, config: &LabConfig) -> Option<LeaseConfig> {
        let mut clusters = self.clusters.values().map(super::OwnCluster::cluster);
        let cluster = clusters.find(|cluster| cluster.nodes.iter().any(|member| member == node));
        let own = cluster.map_or_else(|| config.clone(), |cluster| cluster.config(config));
        Some(daemon::check_extra(&own).ok()?.lease)
    }

    /// No node has any if the file chooses subnets itself, or if the first range of a family is too small.
    fn subnets(&self, config: &LabConfig) -> BTreeMap<String, Vec<IpNetwork>> {
        let of_node = |number: u8| {
            let node = format!("n{number}");
            let lease = self.lease_of(&node, config)?;
            if !lease.fixed.is_empty() || !lease.reserved.is_empty() {
                return None;
            }
            let v4 = lease.ranges.iter().find(|range| range.is_ipv4());
            let v6 = lease.ranges.iter().find(|range| range.is_ipv6());
            let v4 = v4.map(|range| nth_subnet(*range, lease.prefix_len_v4, number));
            let v6 = v6.map(|range| nth_subnet(*range, lease.prefix_len_v6, number));
            Some((node, v4.into_iter().chain(v6).collect::<Option<_>>()?))
        };
        (1..=config.nodes).map(of_node).collect::<Option<_>>().unwrap_or_default()
    }

    pub(super) fn validate_addresses(&self) -> Result<(), Fault> {
        let subnets = self.subnets(&self.written_config("lab"));
        let mut used = BTreeSet::new();

        for pod in self.pods.values() {
            let node = pod.node.get_ref();
            let own = subnets.get(node).map_or(&[][..], Vec::as_slice);
            let mut families = BTreeSet::new();
            for written in &pod.addresses {
                let address = *written.get_ref();
                check(written, check_address(address, node, own))?;

                let is_first = families.insert(address.is_ipv4());
                require(written, is_first, "addresses: a pod has at most one per family")?;
                require(written, used.insert(address), "addresses: another pod has this one")?;
            }
        }
        Ok(())
    }
}

fn check_address(address: IpAddr, node: &str, subnets: &[IpNetwork]) -> Result<(), String> {
    if subnets.is_empty() {
        let fix = "give `ranges` room for a subnet per node, and remove `fixed` and `reserved`";
        return Err(format!("addresses: {node} has no fixed subnet: {fix}"));
    }

    let Some(subnet) = subnets.iter().find(|subnet| subnet.contains(address)) else {
        let all = Vec::from_iter(subnets.iter().map(ToString::to_string)).join(" and ");
        return Err(format!("addresses: choose one in the subnets of {node}, {all}"));
    };
    let is_broadcast = address.is_ipv4() && address == subnet.broadcast();
    if is_broadcast || subnet.iter().take(2).any(|own| own == address) {
        return Err("addresses: the node keeps the first two of a subnet, and the last".to_owned());
    }
    Ok(())
}

fn nth_subnet(range: IpNetwork, prefix_len: u8, number: u8) -> Option<IpNetwork> {
    let first = match range.network() {
        IpAddr::V4(start) => {
            let offset = u32::from(number).checked_mul(1 << (32 - prefix_len))?;
            Ipv4Addr::from_bits(start.to_bits().checked_add(offset)?).into()
        }
        IpAddr::V6(start) => {
            let offset = u128::from(number).checked_mul(1 << (128 - prefix_len))?;
            Ipv6Addr::from_bits(start.to_bits().checked_add(offset)?).into()
        }
    };
    IpNetwork::new(first, prefix_len).ok().filter(|_| range.contains(first))
}
