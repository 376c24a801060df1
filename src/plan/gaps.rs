//! Configurations that are valid, but do less than their author is likely to expect.

use std::net::IpAddr;

use conf::cluster::{Protocol, TargetPort};

use crate::draft::{Draft, Subject};
use crate::inputs::membership::ISOLATION_PREFIX;

pub(crate) fn report(draft: &mut Draft<'_>) {
    if draft.compiled.is_synced() {
        draft.report(Subject::Unprotected, unnamed_pod(draft).or_else(|| routed_prefix(draft)));
        draft.report(Subject::SctpPorts, translated_sctp_port(draft));
        draft.report(Subject::HiddenNodePort, draft.compiled.service_tables.hidden_node_port());
    }
}

/// Describes a local container or device that no policy can select.
fn unnamed_pod(draft: &Draft<'_>) -> Option<String> {
    let policies = draft.compiled.policies();
    let is_known = |address: &IpAddr| {
        policies.subject(*address).is_some() || draft.ports.unidentified.contains(address)
    };
    let mut unnamed = draft.ports.pods.iter().filter(|pod| !pod.is_pod);
    let address = unnamed.find(|pod| !pod.addresses.iter().any(is_known))?.addresses.first()?;

    let is_declared =
        draft.state.cluster_policies().any(|policy| !policy.name.starts_with(ISOLATION_PREFIX));
    (is_declared || draft.state.network_policies().next().is_some()).then(|| {
        format!(
            "no policy applies to the container or device at {address}, because it has no pod name. \
             Write a Pod object with that address in status.podIPs"
        )
    })
}

/// Describes a prefix behind a guest whose own addresses are under a policy.
fn routed_prefix(draft: &Draft<'_>) -> Option<String> {
    draft.ports.guests.iter().find_map(|guest| {
        let prefix = guest.prefixes.first()?;
        let pod = draft.ports.pods.iter().find(|pod| pod.port == guest.port)?;
        let subject = draft.compiled.policies().subject(*pod.addresses.first()?)?;
        subject.is_judged().then(|| {
            format!(
                "the policies of {} do not restrict its routed prefix {prefix}. Exclude the guest from \
                 them, and match the prefix with an ipBlock in the policies of its peers",
                subject.name
            )
        })
    })
}

/// SCTP's checksum covers the whole packet, so the switch cannot change the port of a fragment.
fn translated_sctp_port(draft: &Draft<'_>) -> Option<String> {
    draft.state.services().find_map(|view| {
        let port = view.service.ports.iter().find(|port| {
            port.protocol == Protocol::Sctp
                && matches!(port.target, TargetPort::Number(target) if target != port.port)
        })?;
        Some(format!(
            "Service {}: SCTP port {} has another targetPort, so fragments are dropped and \
             associations may be aborted. Make the two equal",
            view.service.id, port.port
        ))
    })
}

#[cfg(test)]
mod tests {
    use vswitch::mac::Mac;
    use vswitch::port::PortIx;
    use vswitch::tables::Guest;

    use crate::Subject;
    use crate::compile::Pod;
    use crate::inputs::ports::GuestPort;
    use crate::testing::{DENY_ALL, Node};

    const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: vm}, \
        spec: {nodeName: n1, containers: [{name: c}]}, status: {podIPs: [{ip: 10.244.1.2}]}}";

    fn problem(node: &mut Node, subject: Subject) -> String {
        node.plan().problems.get(&subject).cloned().unwrap_or_default()
    }

    #[test]
    fn addresses_that_escape_the_policies_are_reported() {
        let mut node = Node::new("");
        let port = PortIx(1);
        let addresses = vec![[10, 244, 1, 2].into()];
        node.ports.pods.push(Pod { port, mac: Mac([2; 6]), mtu: 1400, addresses, is_pod: false });
        assert_eq!(problem(&mut node, Subject::Unprotected), "");

        node.apply(DENY_ALL);
        assert!(
            problem(&mut node, Subject::Unprotected)
                .contains("10.244.1.2, because it has no pod name")
        );
        node.apply(POD);
        assert_eq!(problem(&mut node, Subject::Unprotected), "");

        let prefixes = vec!["172.20.0.0/24".parse().unwrap()];
        node.ports.guests.push(GuestPort { port, settings: Guest::new("vm", &[]), prefixes });
        assert!(problem(&mut node, Subject::Unprotected).contains("routed prefix 172.20.0.0/24"));
    }

    #[test]
    fn an_sctp_port_with_another_target_is_reported() {
        let is_reported = |port: &str| {
            let mut node = Node::new("");
            node.apply(&format!("{{apiVersion: v1, kind: Service, metadata: {{name: s}}, spec: {{ports: [{port}]}}}}"));
            problem(&mut node, Subject::SctpPorts).contains("SCTP port 80")
        };

        assert!(is_reported("{port: 80, targetPort: 81, protocol: SCTP}"));
        assert!(!is_reported("{port: 80, protocol: SCTP}"));
        assert!(!is_reported("{port: 80, targetPort: 81}"));
    }
}
