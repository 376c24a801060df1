//! Configurations that are valid, but do less than their author is likely to expect.

use conf::cluster::{Protocol, TargetPort};

use crate::draft::{Draft, Subject};

pub(crate) fn report(draft: &mut Draft<'_>) {
    if draft.compiled.is_synced() {
        draft.report(Subject::SctpPorts, translated_sctp_port(draft));
        draft.report(Subject::HiddenNodePort, draft.compiled.service_tables.hidden_node_port());
    }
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
    use crate::Subject;
    use crate::testing::Node;

    fn problem(node: &mut Node, subject: Subject) -> String {
        node.plan().problems.get(&subject).cloned().unwrap_or_default()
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
