//! Fuzz targets for lab files, and for policies and Ingresses from manifests to verdicts.

use std::net::IpAddr;

use conf::NodeConfig;
use conf::cluster::ClusterState;
use conf::cluster::parse::parse;
use conf::source::Directory;
use plan::compile::policies::{Mode, PolicyTables, Scope};
use plan::policy::{add_addresses, is_own_node};
use vswitch::policy::{Question, Traffic, evaluate};
use vswitch::service::Protocol;

/// The addresses to evaluate.
const ADDRESSES_MAX: usize = 12;

/// Applies the two halves of a manifest file in turn. Incremental and full compilation must give
/// the same verdicts, and removing all objects must leave no state.
pub fn policies(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else {
        return;
    };
    for rule in conf::cluster::parse::probe::probes(text) {
        assert!(rule.probe.is_err() || rule.probe.is_ok_and(|probe| probe.port != 0));
    }
    let mut middle = text.len() / 2;
    while !text.is_char_boundary(middle) {
        middle += 1;
    }
    let middle = text[middle..].find("\n---").map_or(text.len(), |at| middle + at + 1);
    let (mut directory, mut state) = (Directory::new(), ClusterState::default());
    let mut tables = PolicyTables::new(Scope::All, Mode::default());
    for (file, text) in [("a", &text[..middle]), ("b", &text[middle..])] {
        let delta = state.apply(directory.set_file(file, parse(text)));
        tables.update(&state, &delta);
    }
    let fresh = PolicyTables::of(&state, Scope::All);
    let mut addresses: Vec<IpAddr> =
        state.pods().flat_map(|view| &view.addresses).copied().take(ADDRESSES_MAX).collect();
    addresses.extend(["192.0.2.1".parse::<IpAddr>(), "2001:db8::1".parse()].into_iter().flatten());
    let traffic = [
        Traffic::Portless,
        Traffic::Port { protocol: Protocol::Tcp, port: 80 },
        Traffic::Port { protocol: Protocol::Udp, port: 53 },
        Traffic::Port { protocol: Protocol::Sctp, port: 65_535 },
    ];
    for from in &addresses {
        for to in addresses.iter().filter(|to| to.is_ipv4() == from.is_ipv4()) {
            for traffic in traffic {
                let is_own_node = is_own_node(&state, *from, *to);
                let question = Question { from: *from, to: *to, traffic, is_own_node };
                let by_changes = evaluate(tables.table(), &question).passes();
                assert_eq!(by_changes, evaluate(fresh.table(), &question).passes(), "{question:?}");
                assert!(by_changes || from != to, "{question:?}");
            }
        }
    }
    add_addresses(&mut state.clone(), &NodeConfig::new("", Vec::new()).lease.ranges);
    for file in ["a", "b"] {
        let delta = state.apply(directory.remove_file(file));
        tables.update(&state, &delta);
    }
    let counts = tables.counts();
    assert!(tables.table().is_empty() && counts.policies + counts.selectors == 0, "{counts:?}");
}

/// Routes the URL in the first line by the manifests after it. The backend's path must be absolute
/// and must not climb.
pub fn ingress(input: &[u8]) {
    let parts = str::from_utf8(input).ok().and_then(|text| text.split_once('\n'));
    if let Some(target) = parts.and_then(|(url, text)| ingress::forwarded_path(text, url)) {
        let path = target.split('?').next().unwrap_or_default();
        assert!(path.starts_with('/') && !path.split('/').any(|it| it == ".."), "{target}");
        assert!(!target.contains(['\r', '\n', ' ']), "{target}");
    }
}

/// An HTTP/1 message means the same to a backend as to the proxy.
pub fn http(input: &[u8]) {
    ingress::check_parsers(input);
}

/// A test client's fault, with its filter. One that is accepted stays valid when the lab stores it.
pub fn fault_rule(input: &[u8]) {
    let Ok(rule) = serde_json::from_slice::<api::fault_rules::FaultRule>(input) else { return };
    if rule.check().is_ok() {
        let stored = serde_json::from_value::<api::fault_rules::FaultRule>(serde_json::json!(rule));
        let stored = stored.expect("a stored fault can be read");
        assert_eq!(stored.check(), Ok(()));
        assert_eq!(stored.title(), rule.title());
    }
}

/// A lab file is either valid or rejected with its name.
pub fn lab_file(input: &[u8]) {
    match lab::LabFile::parse("lab.toml".as_ref(), &String::from_utf8_lossy(input)) {
        Ok(file) => assert_ne!(file.config("lab").nodes, 0),
        Err(error) => assert!(error.to_string().starts_with("lab.toml:"), "{error}"),
    }
}

/// Feeds a router's bytes to a BGP session, which must end with an error or keep running.
pub fn bgp(input: &[u8]) {
    let (mut config, now) = (conf::BgpConfig::default(), std::time::Instant::now());
    config.asn = Some(1);
    let next_hops = vec![[10, 0, 0, 1].into()];
    let local =
        announce::bgp::Local { config, id: [10, 0, 0, 1].into(), next_hops, has_restarted: false };
    let mut session = announce::bgp::Session::new(local, 2, now).expect("the OPEN is valid");
    if session.receive(input, now).is_ok() {
        let routes = ["10.244.1.0/24".parse().expect("a prefix")].into();
        session.poll(&routes, now).expect("no time has passed");
    }
}

/// Reads flannel's `net-conf.json`. An accepted file must yield a valid tunnel configuration.
pub fn flannel(input: &[u8]) {
    let mut settings = NodeConfig::new("fuzz", Vec::new());
    settings.objects.source = conf::ObjectSource::Kubernetes;
    if plan::inputs::flannel::apply_net_conf(&mut settings, input).is_ok() {
        assert!(settings.overlay.vni < 1 << 24 && settings.overlay.vxlan_port != 0);
    }
}

/// The labels in which another node describes a container's networks.
pub fn container_labels(input: &[u8]) {
    plan::compile::check_container_labels(&String::from_utf8_lossy(input));
}

/// An invitation, and the catalog, messages and packets of a linked cluster.
pub fn links(input: &[u8]) {
    clusterset::fuzz(input);
}

/// A saved flow log, and the messages in which nodes exchange its records.
pub fn flow_log(input: &[u8]) {
    flowlog::fuzz(input);
    node::calls::fuzz(input);
}

/// Parses the listing of Docker's nftables table.
pub fn docker_nftables(input: &[u8]) {
    kernel::host::docker_nftables::fuzz(input);
}

/// Parses a table of legacy iptables, as the kernel returns it.
pub fn legacy_matches(input: &[u8]) {
    kernel::host::legacy_matches::fuzz(input);
}

/// Parses the listing of the iptables table `filter`.
pub fn input_rules(input: &[u8]) {
    kernel::host::iptables::input_rules::fuzz(input);
}

/// Parses `host-guard.json`. Whatever is accepted must fit a netlink socket's default send buffer.
pub fn host_guard(input: &[u8]) {
    let Ok(guard) = serde_json::from_slice::<plan::outputs::host_guard::HostGuard>(input) else {
        return;
    };

    let transactions = kernel::host::host_guard::boot_transactions(&guard);
    assert!(transactions.iter().all(|transaction| transaction.len() < 200_000));
}
