//! The rules that kube-proxy has left on the host.

use conf::ObjectSource;

use crate::draft::Draft;

/// Describes the rules of a kube-proxy that has served the same cluster. They translate before the switch does.
pub(super) fn problem(draft: &Draft<'_>) -> Option<String> {
    let is_kubernetes = draft.config.objects.source == ObjectSource::Kubernetes;

    (is_kubernetes && draft.host.firewall.has_kube_proxy).then(|| {
        "the host has rules of kube-proxy, which send its own connections and those to its NodePorts to the \
         endpoints that kube-proxy last knew. Stop kube-proxy on this node, and run `kube-proxy --cleanup` or reboot"
            .to_owned()
    })
}
