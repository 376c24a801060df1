//! The implementation of the CNI verbs.

use std::collections::BTreeSet;

use api::events::Code as EventCode;
use cni::args::Command;
use cni::config::NetConf;
use cni::error::{CniError, Code};
use cni::handler::{self, Assigned, Attach, Check, Collect, Detach, Verb};
use cni::link::{self, LinkError, PodInterface};
use cni::rpc::{CniRequest, CniResponse};
use conf::ObjectSource;
use ipam::{AddressRequest, Allocation, Attachment, Bandwidth, Extras, HostPort, PortKind};
use plan::compile::host_ports::HostPortError;
use serde::Deserialize as _;

use super::Control;
use super::pods::{self, AttachError, device, gateways_of};

impl Control {
    /// Executes a CNI request.
    pub fn cni(&mut self, request: &CniRequest) -> CniResponse {
        // Apply journaled DELs first, so that they cannot remove what this request creates.
        self.apply_deletions();
        let is_segment = !request.config["segment"].is_null();
        let done = handler::interpret(request).and_then(|verb| match verb {
            Verb::Add(attach) if is_segment => {
                self.devices().add_to_segment(&attach, &request.config).map(Some)
            }
            Verb::Check(check) if is_segment => {
                match self.ports().is_in_segment(&attachment(&check.attach)) {
                    true => Ok(None),
                    false => {
                        Err(CniError::new(Code::CHECK_FAILED, "the interface is not in a segment"))
                    }
                }
            }
            Verb::Add(mut attach) => {
                let container =
                    Option::deserialize(&request.config["args"]["weft"]).map_err(|why| {
                        CniError::new(Code::INVALID_CONFIG, format!("invalid `args.weft`: {why}"))
                    })?;
                if let Some(container) = container {
                    // A container that vanished without a DEL must not keep its name from its successor.
                    self.release_gone();
                    self.containers().complete_attach(&mut attach, &container);
                    // podman's networks keep the name that this one had at their setup.
                    attach.conf.network = Some(self.cx.config.network.clone());
                }
                self.add(&attach, !request.config["device"].is_null()).map(Some)
            }
            Verb::Del(detach) => self.del(&detach).map(|()| None),
            Verb::Check(check) => self.check(&check).map(|()| None),
            Verb::Gc(collect) => self.collect(&collect).map(|()| None),
            Verb::Status(conf) => self.available(&conf).map(|()| None),
        });
        self.reconcile();
        match done {
            Ok(result) => CniResponse::Result(result),
            Err(error) => {
                let environment = &request.environment;
                // Runtimes poll STATUS every few seconds, so do not log it. `weft status` shows the
                // same.
                if environment.command == Command::Status {
                    return CniResponse::Error(error);
                }
                let about: [(&str, &dyn ToString); 3] = [
                    ("command", &environment.command),
                    ("container", &environment.container_id),
                    ("interface", &environment.ifname),
                ];
                self.cx.diagnostics.events.emit(
                    EventCode::CniFailed,
                    format!("CNI request failed: {error}"),
                    &about,
                );
                CniResponse::Error(error)
            }
        }
    }

    fn add(&mut self, attach: &Attach, names_device: bool) -> Result<serde_json::Value, CniError> {
        let attachment = attachment(attach);
        let pod = attach.pod.as_ref().map(|pod| ipam::Pod {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            uid: pod.uid.clone(),
        });
        let request = AddressRequest {
            addresses: attach.ips.clone(),
            is_delegated: attach.is_delegated,
            mac: attach.mac.map(ipam::Mac),
            avoid: Vec::new(),
        };
        let extras = Extras {
            bandwidth: attach.conf.bandwidth.map(|wanted| Bandwidth {
                ingress_rate_bps: wanted.ingress_rate,
                ingress_burst_bits: wanted.ingress_burst,
                egress_rate_bps: wanted.egress_rate,
                egress_burst_bits: wanted.egress_burst,
            }),
            host_ports: host_ports(attach),
        };
        if attach.conf.is_ipam {
            return self.add_addresses(attach, &attachment, pod, &request);
        }
        attach.conf.check_network(&self.cx.config.network)?;
        if let Some(gap) = self.cluster.gap_in_objects() {
            return Err(CniError::new(Code::TRY_AGAIN_LATER, gap));
        }
        let (allocation, routes) = self
            .attach(
                &attachment,
                (&attach.netns, names_device.then_some(attach.conf.device)),
                &attach.conf.name,
                (pod, attach.conf.labels.clone()),
                (&request, extras),
            )
            .map_err(|error| attach_error(&error))?;
        let addresses: Vec<_> = allocation.addresses().map(|ip| ip.to_string()).collect();
        let name = attach.pod.as_ref().map(|pod| format!("{}/{}", pod.namespace, pod.name));
        let (name, addresses) = (name.unwrap_or_default(), addresses.join(" "));
        let about: [(&str, &dyn ToString); 3] =
            [("attachment", &attachment), ("pod", &name), ("addresses", &addresses)];
        self.cx.diagnostics.events.emit(EventCode::PodAttached, "pod attached", &about);
        let assigned = self.assigned(&allocation);
        let result = handler::add_result_via(attach, &assigned, &routes);
        Ok(result.to_json(attach.conf.version))
    }

    /// Handles an IPAM-only ADD, for an interface that another plugin creates.
    fn add_addresses(
        &mut self,
        attach: &Attach,
        attachment: &Attachment,
        pod: Option<ipam::Pod>,
        request: &AddressRequest,
    ) -> Result<serde_json::Value, CniError> {
        let allocation = self
            .allocate_only(attachment, &attach.netns, &attach.conf.name, pod, request)
            .map_err(|error| attach_error(&error))?;
        let assigned = self.assigned(&allocation);
        Ok(handler::ipam_result(attach, &assigned, &self.node.leases())
            .to_json(attach.conf.version))
    }

    fn del(&mut self, detach: &Detach) -> Result<(), CniError> {
        let attachment =
            Attachment { container_id: detach.container_id.clone(), ifname: detach.ifname.clone() };
        // DEL of an unknown attachment succeeds. Host devices are not managed by the runtime.
        if self.pods.is_container(&attachment) {
            let held = self.pods.ipam().get(&attachment).cloned();
            self.detach(&attachment).map_err(|error| attach_error(&error))?;
            if let Some(Err(error)) = held.map(|held| self.containers().replace_interface(held)) {
                tracing::warn!(%attachment, "the container's next interface cannot take over: {error}");
            }
            let about: [(&str, &dyn ToString); 1] = [("attachment", &attachment)];
            self.cx.diagnostics.events.emit(EventCode::PodDetached, "pod detached", &about);
        }
        self.devices()
            .leave_segment(&attachment)
            .map_err(|error| CniError::new(Code::IO_FAILURE, format!("{error:#}")))
    }

    /// Releases every attachment of the network that is not listed as valid. Continues after
    /// failures and reports them all.
    fn collect(&mut self, collect: &Collect) -> Result<(), CniError> {
        let valid: BTreeSet<Attachment> = (collect.valid.iter().cloned())
            .map(|(container_id, ifname)| Attachment { container_id, ifname })
            .collect();
        let gone = self.pods.ipam().iter().filter(|held| {
            held.record.network == collect.network
                && !matches!(held.record.port, PortKind::AfPacket { .. })
                && !valid.contains(&held.attachment)
        });
        let gone: Vec<_> = gone.map(|held| held.attachment.clone()).collect();
        let mut faults = Vec::new();
        for attachment in self
            .ports()
            .segment_attachments(&collect.network)
            .iter()
            .filter(|attachment| !valid.contains(attachment))
        {
            faults.extend(
                self.devices()
                    .leave_segment(attachment)
                    .err()
                    .map(|error| format!("{attachment}: {error:#}")),
            );
        }
        for attachment in gone {
            match self.detach(&attachment) {
                Ok(()) => {
                    let text = "pod detached: the runtime no longer lists it";
                    let about: [(&str, &dyn ToString); 1] = [("attachment", &attachment)];
                    self.cx.diagnostics.events.emit(EventCode::PodDetached, text, &about);
                }
                Err(error) => faults.push(format!("{attachment}: {error}")),
            }
        }
        if faults.is_empty() {
            return Ok(());
        }
        Err(CniError::new(Code::IO_FAILURE, "cannot release all stale attachments")
            .with_details(faults.join("; ")))
    }

    fn check(&mut self, check: &Check) -> Result<(), CniError> {
        let attachment = attachment(&check.attach);
        let Some(allocation) = self.pods.ipam().get(&attachment).cloned() else {
            return Err(CniError::new(Code::UNKNOWN_CONTAINER, "unknown container")
                .with_details(format!("{attachment} holds no address on this node: call ADD")));
        };
        let mut assigned = self.assigned(&allocation);
        if matches!(allocation.record.port, PortKind::Foreign { .. }) {
            return check_result(&handler::missing_addresses(check, &assigned));
        }
        let failed = |error: LinkError| CniError::new(Code::CHECK_FAILED, error.to_string());
        // A later plugin may have set another MAC address, with or without reporting it.
        let mut broken = handler::broken_promises(check, &assigned);
        if let Some(mac) = self.pods.poll_interface(&attachment).map_err(failed)? {
            assigned.mac = mac.0;
            let of_current = handler::broken_promises(check, &assigned);
            broken.retain(|difference| of_current.contains(difference));
            self.reconcile();
        }
        let interface = PodInterface {
            mac: assigned.mac,
            mtu: assigned.mtu,
            addresses: assigned.addresses,
            gateways: assigned.gateways,
            ranges: handler::promised_ranges(check),
            is_secondary: self.cx.config.secondary,
        };
        let mut found =
            link::check_pod(&check.attach.netns, &attachment.ifname, &interface).map_err(failed)?;
        found.extend(pods::wiring::check(&mut self.cx, &allocation).map_err(failed)?);
        // A later plugin may have set any MTU. The switch signals the path MTU in either case.
        broken.extend(found.iter().filter(|one| one.what != "MTU").map(ToString::to_string));
        broken.extend(pods::host_ports::differences(
            &self.cluster,
            &allocation,
            &host_ports(&check.attach),
        ));
        broken.extend(self.host.missing_host_ports(&self.cluster, &attachment));
        if !self.pods.attached().contains_key(&attachment) {
            broken.push("port: expected in the switch, found none".to_owned());
        }
        check_result(&broken)
    }

    /// Handles STATUS: checks that pods can be attached with this configuration.
    fn available(&self, conf: &NetConf) -> Result<(), CniError> {
        if !conf.is_ipam {
            conf.check_network(&self.cx.config.network)?;
        }
        let status = self.status();
        let is_full = conf.delegate.is_none() && self.pods.is_full();
        // The kubelet treats an error as a failure of the whole node, whose pods are then removed
        // from Services and eventually evicted. So a full subnet is not an error in Kubernetes.
        let is_kubernetes = self.cx.config.objects.source == ObjectSource::Kubernetes;
        let gap = self.cluster.gap_in_objects();
        if status.ready && gap.is_none() && (!is_full || is_kubernetes) {
            return Ok(());
        }
        let is_cut_off = !status.ready && status.pods > 0;
        let code = if is_cut_off { Code::LIMITED } else { Code::NOT_AVAILABLE };
        let mut texts: Vec<_> = status.problems.into_iter().map(|problem| problem.text).collect();
        texts.extend(gap);
        if texts.is_empty() {
            texts.push(format!("the lease is {}", status.lease_state.name()));
        }
        Err(CniError::new(code, "pods cannot be attached now").with_details(texts.join("; ")))
    }

    fn assigned(&self, allocation: &Allocation) -> Assigned {
        // Chained plugins must not change a host end that has eBPF programs.
        let is_shared = device::fast_pair(&self.cx.config.network, allocation).is_none();
        Assigned {
            mac: allocation.mac.0,
            mtu: u32::from(self.node.pod_mtu()),
            addresses: allocation.addresses().collect(),
            gateways: gateways_of(&self.node, allocation),
            host_end: device::pair_of(allocation).filter(|_| is_shared).map(|pair| pair.veth),
        }
    }
}

fn check_result(broken: &[String]) -> Result<(), CniError> {
    if broken.is_empty() {
        return Ok(());
    }
    Err(CniError::new(Code::CHECK_FAILED, "the attachment differs from its expected state")
        .with_details(broken.join("; ")))
}

fn host_ports(attach: &Attach) -> Vec<HostPort> {
    let asked = attach.conf.port_mappings.iter().map(|mapping| HostPort {
        protocol: mapping.protocol.number(),
        host_port: mapping.host_port,
        container_port: mapping.container_port,
        host_ip: mapping.host_ip,
    });
    asked.collect()
}

fn attachment(attach: &Attach) -> Attachment {
    Attachment { container_id: attach.container_id.clone(), ifname: attach.ifname.clone() }
}

fn attach_error(error: &AttachError) -> CniError {
    let code = match error {
        AttachError::Ipam(ipam::Error::Exhausted { .. } | ipam::Error::TooMany)
        | AttachError::RangeExhausted(_)
        | AttachError::TooManyPorts(_) => Code::EXHAUSTED,
        AttachError::Ipam(ipam::Error::NoLease)
        | AttachError::NoLease(_)
        | AttachError::UnreadableManifest(_)
        | AttachError::NoUnderlay => Code::TRY_AGAIN_LATER,
        AttachError::Ipam(ipam::Error::Rests { .. }) => Code::TRY_AGAIN_LATER,
        AttachError::Ipam(ipam::Error::Taken { .. } | ipam::Error::MacTaken { .. })
        | AttachError::OwnMac(_)
        | AttachError::HostPort(HostPortError::Taken { .. } | HostPortError::Reserved { .. }) => {
            Code::TAKEN
        }
        AttachError::HostPort(_) => Code::INVALID_CONFIG,
        AttachError::Ipam(
            ipam::Error::NotInLease { .. }
            | ipam::Error::Excluded { .. }
            | ipam::Error::TwoOfAFamily(..)
            | ipam::Error::Holds { .. },
        ) => Code::INVALID_CONFIG,
        AttachError::Ipam(_) | AttachError::Addresses(_) => Code::IO_FAILURE,
        AttachError::Told(_) | AttachError::OpenNetwork(_) => Code::INVALID_CONFIG,
        AttachError::Engine(_) => Code::INTERNAL,
        AttachError::Device(_)
        | AttachError::MtuTooSmall(_)
        | AttachError::Link(_)
        | AttachError::UnknownDevice(_)
        | AttachError::IsPod(_)
        | AttachError::NotUnicast(_)
        | AttachError::OtherMac { .. } => Code::ATTACH_FAILED,
    };
    CniError::new(code, error.to_string())
}
