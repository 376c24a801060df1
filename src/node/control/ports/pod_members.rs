//! The CNI verbs for a pod's interface in an L2 segment. The interface is a veth pair whose host
//! end is a member like any other.

use anyhow::Result;
use api::ports::PortSpec;
use cni::error::{CniError, Code};
use cni::handler::Attach;
use cni::link::Netlink;
use cni::netns::Netns;
use cni::result::{CniResult, Version};
use ipam::Attachment;
use ipnetwork::IpNetwork;
use serde_json::{Value, json};
use vswitch::mac::Mac;

use super::devices::HostDevices;
use super::file::SavedPort;
use super::{ETHERNET_MTU, PortTable};
use crate::control::pods::device;

/// The maximum for a veth. Only the pod's own MTU limits its frames, and the pod may raise that.
const HOST_END_MTU: u32 = 65_535;

impl HostDevices<'_> {
    /// Handles an ADD whose configuration has the key `segment`.
    pub(in crate::control) fn add_to_segment(
        &mut self,
        attach: &Attach,
        config: &Value,
    ) -> Result<Value, CniError> {
        let invalid = |why: String| CniError::new(Code::INVALID_CONFIG, why);
        let conf = &attach.conf;
        if !config["ipam"].is_null() || conf.bandwidth.is_some() || !conf.port_mappings.is_empty() {
            let why = "a segment has no IPAM, bandwidth limits or host ports: pass addresses in `ips`, or use DHCP";
            return Err(invalid(why.to_owned()));
        }
        let segment = config["segment"]
            .as_str()
            .ok_or_else(|| invalid("`segment` must be a string".to_owned()))?;
        let addresses = addresses_of(attach, config).map_err(invalid)?;
        let attachment =
            Attachment { container_id: attach.container_id.clone(), ifname: attach.ifname.clone() };
        let spec = PortSpec {
            device: self.host.table().host_end(&attachment),
            segment: Some(segment.to_owned()),
            ..PortSpec::default()
        };
        self.host
            .table()
            .check_member(&spec, segment)
            .map_err(|error| invalid(error.to_string()))?;

        let failed =
            |error: anyhow::Error| CniError::new(Code::ATTACH_FAILED, format!("{error:#}"));
        self.leave_segment(&attachment).map_err(failed)?;
        let mut port =
            SavedPort { spec, pod: Some((conf.name.clone(), attachment)), had_ipv6: false };
        let joined = create_pair(&port.spec.device, attach, &addresses).and_then(|mac| {
            self.host.table().open_member(&mut port)?;
            self.host.table().save_port(port.clone()).map(|()| mac)
        });
        if joined.is_err() {
            self.close_saved(&port).map_err(failed)?;
        }
        let own = json!({
            "cniVersion": Version::LATEST.as_str(),
            "interfaces": [{ "name": attach.ifname, "mac": joined.map_err(failed)?, "sandbox": attach.netns }, { "name": port.spec.device }],
            "ips": Vec::from_iter(addresses.iter().map(|address| json!({ "address": address, "interface": 0 }))),
        });
        let mut result = conf.previous.clone().unwrap_or_default();
        result.append(CniResult::from_json(Version::LATEST, &own)?);
        Ok(result.to_json(conf.version))
    }

    /// Removes a pod's interface from its segment, if it is in one.
    pub(in crate::control) fn leave_segment(&mut self, attachment: &Attachment) -> Result<()> {
        let device = self.host.table().host_end(attachment);
        if self.host.table().ports.saved.contains_key(&device) {
            self.remove_port(&device)
        } else {
            Ok(())
        }
    }
}

impl PortTable<'_> {
    pub(in crate::control) fn is_in_segment(&self, attachment: &Attachment) -> bool {
        self.ports.members.contains_key(&self.host_end(attachment))
    }

    /// Lists the interfaces in segments that belong to a CNI network.
    pub(in crate::control) fn segment_attachments(&self, network: &str) -> Vec<Attachment> {
        let pods = self.ports.saved.values().filter_map(|port| port.pod.as_ref());
        pods.filter(|(name, _)| name == network).map(|(_, attachment)| attachment.clone()).collect()
    }

    fn host_end(&self, attachment: &Attachment) -> String {
        let id = device::pair_id(&self.cx.config.network, attachment);
        id.iter().fold("weftS".to_owned(), |name, byte| format!("{name}{byte:02x}"))
    }
}

/// Returns the requested addresses with their prefix lengths, which the routed network ignores.
fn addresses_of(attach: &Attach, config: &Value) -> Result<Vec<IpNetwork>, String> {
    let lists = [&config["runtimeConfig"]["ips"], &config["args"]["cni"]["ips"]];
    let texts = lists.into_iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    let given = Vec::from_iter(
        texts.filter(|text| text.contains('/')).filter_map(|text| text.parse::<IpNetwork>().ok()),
    );
    let with_length = |ip| {
        let found = given.iter().copied().find(|address| address.ip() == ip);
        found.ok_or_else(|| format!("the address {ip} needs a prefix length in `ips`"))
    };
    attach.ips.iter().copied().map(with_length).collect()
}

/// Returns the MAC address of the pod's end.
fn create_pair(host_end: &str, attach: &Attach, addresses: &[IpNetwork]) -> Result<Mac> {
    device::identify(&attach.netns)?;
    let (mut host, mut pod) = (Netlink::open()?, Netlink::open_in(&attach.netns)?);
    host.create_veth(host_end, &attach.ifname, Some(&Netns::open(&attach.netns)?))?;
    cni::link::keep_host_off(host_end)?;
    let (outer, inner) = (host.link(host_end)?.index, pod.link(&attach.ifname)?);
    attach.mac.map_or(Ok(()), |mac| pod.set_mac(inner.index, mac))?;
    pod.set_mtu(inner.index, ETHERNET_MTU.into())?;
    host.set_mtu(outer, HOST_END_MTU)?;
    host.set_up(outer)?;
    pod.set_up(inner.index)?;
    addresses.iter().try_for_each(|address| pod.add_address(inner.index, *address))?;
    Ok(Mac(attach.mac.or(inner.mac).unwrap_or_default()))
}
