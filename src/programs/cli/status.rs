//! `weft status`: a summary of node health.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Result;
use api::capability::Capability;
use api::egress::{EgressStatus, HeldAddress};
use api::encryption::{EncryptionStatus, LinkState, PlaintextCause};
use api::fast_path::FastPathStatus;
use api::faults::FaultStatus;
use api::links::LinksStatus;
use api::sites::SitesStatus;
use api::{ProblemTopic, Status};
use clap::Args;
use conf::source::manifests::Counts;
use serde::Serialize;

use super::args::ViewArgs;
use super::proxy_health;
use super::table::Table;
use super::text::{duration, join};

/// Show node health: lease, addresses, and problems with suggested fixes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  sudo weft status
  sudo weft status --network blue     the secondary network `blue` on this node
  weft status --lab lab --node n2     a node of a lab
  sudo weft status -o json | jq -e .ready")]
pub(super) struct StatusArgs {
    #[command(flatten)]
    view: ViewArgs,

    /// Also check the Ingress proxy at this admin socket [default: this host's proxy, if it has one]
    #[arg(long, value_name = "PATH")]
    proxy_socket: Option<PathBuf>,
}

pub(super) fn run(arguments: &StatusArgs, out: &mut impl Write) -> Result<()> {
    let admin = arguments.view.target.admin()?;
    let mut status = admin.status()?;

    let has_own_proxy = arguments.view.target.is_default() && proxy_health::is_expected();
    let own_proxy = has_own_proxy.then_some(Path::new(ingress::admin::DEFAULT_SOCKET));
    if let Some(socket) = arguments.proxy_socket.as_deref().or(own_proxy) {
        status.problems.extend(proxy_health::problem(ingress::admin::list(socket)));
    }

    let report = Report {
        status,
        fast_path: admin.fast_path()?,
        egress_addresses: admin.egress_addresses()?,
        encryption: admin.encryption()?,
        sites: admin.sites()?,
        links: admin.links()?,
        faults: admin.faults()?,
    };
    arguments.view.output.print(&report, out, |out| print_status(&report, out))
}

#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    status: Status,
    fast_path: FastPathStatus,
    egress_addresses: Vec<EgressStatus>,
    encryption: EncryptionStatus,
    sites: SitesStatus,
    links: LinksStatus,
    faults: Vec<FaultStatus>,
}

/// Describes which part of the node forwards packets.
pub(super) fn data_path(fast_path: &FastPathStatus) -> String {
    let FastPathStatus { pods, flows, packets, .. } = fast_path;
    match &fast_path.reason {
        _ if fast_path.active => {
            format!("kernel (eBPF): {pods} pods, {flows} cached flows, {packets} packets")
        }
        Some(reason) => format!("userspace: {reason}"),
        None => "userspace".to_owned(),
    }
}

/// Describes what the fast path leaves out or takes up, on a node with this many `pods`.
fn data_path_notes(fast_path: &FastPathStatus, pods: usize) -> Vec<String> {
    let mut notes = Vec::new();
    if fast_path.active && pods > fast_path.pods {
        notes.push(format!(
            "{} in userspace: guests, captured pods, and pods that are older than the fast path, until they are recreated",
            pods - fast_path.pods
        ));
    }
    if fast_path.has_underlay_filter {
        notes.push(
            "the underlay has a clsact qdisc, to which a traffic shaper must add its filters"
                .to_owned(),
        );
    }
    notes
}

/// Describes how the kernel's packets reach other nodes.
fn tunnel_route(fast_path: &FastPathStatus) -> Option<String> {
    if !fast_path.userspace_nodes.is_empty() {
        return Some(format!(
            "in userspace to {}: a rule matches an owner or a cgroup, the route has a small MTU, or the \
             probes of the vxlan device get no answer",
            join(&fast_path.userspace_nodes)
        ));
    }
    if let Some(obstacle) = &fast_path.bypass_obstacle {
        return Some(format!("through the host's stack: {obstacle}"));
    }
    fast_path.bypass.then(|| match &fast_path.checksum_nodes[..] {
        [] => "may bypass the host's stack".to_owned(),
        nodes => format!(
            "may bypass the host's stack, except to {}: packets without a UDP checksum do not arrive",
            join(nodes)
        ),
    })
}

/// Counts the tunnels that are not plaintext, and names the others with their causes.
fn encryption_lines(encryption: &EncryptionStatus) -> Vec<String> {
    const NAMED_MAX: usize = 5;

    let counts = [LinkState::Encrypted, LinkState::Handshake, LinkState::Blocked].map(|state| {
        let count = encryption.links.values().filter(|link| link.state == state).count();
        (count > 0).then(|| format!("{count} {}", state.name()))
    });
    let counts = Vec::from_iter(counts.into_iter().flatten());
    let mut lines = Vec::from_iter((!counts.is_empty()).then(|| counts.join(", ")));

    for (cause, names) in &encryption.plaintext {
        let mut nodes = join(&names[..names.len().min(NAMED_MAX)]);
        if names.len() > NAMED_MAX {
            nodes += &format!(" and {} more", names.len() - NAMED_MAX);
        }
        let why = match cause {
            PlaintextCause::Off => "encryption is off on this node",
            PlaintextCause::PeerOff => "encryption is off there",
            PlaintextCause::OlderRelease => "the release there is older than 0.1.4",
            PlaintextCause::Foreign => "Weft does not run there",
            PlaintextCause::Private => "both ends have private addresses",
        };
        lines.push(format!("plaintext to {nodes}: {why}"));
    }
    lines
}

/// Describes an EgressAddress in one line, followed by its notes.
fn egress_lines(object: &EgressStatus) -> impl Iterator<Item = String> {
    let held =
        Vec::from_iter(object.addresses.iter().map(|HeldAddress { address, holder, .. }| {
            format!("{address} on {}", holder.as_deref().unwrap_or("NO NODE"))
        }));
    let held = if held.is_empty() { "INVALID".to_owned() } else { held.join(", ") };
    let notes = object.notes.iter().map(|note| format!("  {note}"));
    std::iter::once(format!("{}: {held}; {} pods", object.name, object.pods)).chain(notes)
}

/// Describes the node's place and its paths, if any node is behind NAT.
fn sites_line(sites: &SitesStatus) -> Option<String> {
    let alias = sites.alias.map(|alias| format!("alias {alias}"));
    let public = sites.public.map(|public| format!("behind NAT at {public}"));
    let counts = sites.counts().into_iter().filter(|(_, count)| *count > 0);
    let counts = Vec::from_iter(counts.map(|(kind, count)| format!("{count} {kind}")));
    let paths = (!counts.is_empty()).then(|| format!("paths: {}", counts.join(", ")));
    let parts = Vec::from_iter(
        [alias, public, sites.is_relay.then(|| "relay".to_owned()), paths].into_iter().flatten(),
    );
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn print_status(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let Report { status, fast_path, egress_addresses, encryption, sites, links, faults } = report;
    let mut line = |name: &str, value: String| writeln!(out, "{name:<11}{value}");
    line("node", format!("{} ({})", status.name, status.node_id))?;
    line("network", status.network.clone())?;
    line("ready", if status.ready { "yes" } else { "NO" }.to_owned())?;
    line("lease", format!("{} ({})", join(&status.leases), status.lease_state.name()))?;
    for (ix, pool) in status.addresses.iter().enumerate() {
        let name = if ix == 0 { "addresses" } else { "" };
        let free = match pool.free {
            // An IPv6 lease cannot run out, and a 20-digit count is unreadable.
            free if free > 1 << 32 => "plenty".to_owned(),
            free => free.to_string(),
        };
        line(name, format!("{}: {} used, {free} free", pool.prefix, pool.used))?;
    }
    let underlay = status.underlay.map_or_else(|| "not known yet".to_owned(), |ip| ip.to_string());
    line("underlay", format!("{underlay}, mtu {}", or_dash(status.underlay_mtu)))?;
    if let Some(text) = sites_line(sites) {
        line("sites", text)?;
    }
    if let Some(text) = super::link::summary(links) {
        line("links", text)?;
    }
    line("pods", format!("{}, mtu {}", status.pods, or_dash(status.pod_mtu)))?;
    line("data path", data_path(fast_path))?;
    for note in data_path_notes(fast_path, status.pods) {
        line("", note)?;
    }
    let may_use_kernel = encryption.links.is_empty() || !encryption.plaintext.is_empty();
    if let Some(route) = tunnel_route(fast_path).filter(|_| may_use_kernel) {
        line("tunnel", route)?;
    }
    for (ix, text) in encryption_lines(encryption).into_iter().enumerate() {
        line(if ix == 0 { "encryption" } else { "" }, text)?;
    }
    if !fast_path.direct_nodes.is_empty() {
        line("direct", join(&fast_path.direct_nodes))?;
    }
    for (ix, text) in egress_addresses.iter().flat_map(egress_lines).enumerate() {
        line(if ix == 0 { "egress" } else { "" }, text)?;
    }
    for (ix, FaultStatus { title, counters, .. }) in faults.iter().enumerate() {
        let title = conf::text::escape_lines(title);
        let packets = format!("{} packets, {} dropped", counters.matched, counters.dropped);
        line(if ix == 0 { "FAULTS" } else { "" }, format!("{title} ({packets})"))?;
    }
    let Counts { accepted, refused, ignored, .. } = status.objects;
    line("objects", format!("{accepted} accepted, {refused} refused, {ignored} ignored"))?;
    if let Some(api) = &status.api_server {
        let state = match (api.stale_s, api.synced) {
            (Some(stale_s), _) if api.remembered => {
                format!("STALE for {}, using the state cached on disk", duration(stale_s))
            }
            (None, true) => "up to date".to_owned(),
            (None, false) => "syncing".to_owned(),
            (Some(stale_s), true) => format!("STALE for {}", duration(stale_s)),
            (Some(stale_s), false) => format!("UNKNOWN for {}", duration(stale_s)),
        };
        line("api server", format!("{}, {state}", api.server))?;
    }
    line("nodes", format!("{} alive, map version {}", status.nodes_alive, status.map_generation))?;
    line("gossip", gossip_protection(status))?;
    line("vtep", status.vtep_mac.to_string())?;
    line("uptime", duration(status.uptime_s))?;
    line("version", status.version.clone())?;
    let (on, off): (Vec<_>, Vec<_>) = status.capabilities.iter().partition(|found| found.on);
    match (on.len(), off.len()) {
        (0, 0) => {}
        (_, 0) => line("kernel", "all features in use".to_owned())?,
        (on, off) => line("kernel", format!("{on} of {} features in use", on + off))?,
    }
    if !off.is_empty() {
        write!(out, "\n{}", off_table(&off))?;
    }
    if !status.problems.is_empty() {
        let mut table = Table::new(["PROBLEM", ""]);
        for problem in &status.problems {
            table.row([topic_name(problem.topic).to_owned(), problem.text.clone()]);
        }
        write!(out, "\n{table}")?;
    }
    Ok(())
}

/// Lists disabled capabilities. Ports that lack a capability for the same reason share a row.
fn off_table(off: &[&Capability]) -> Table {
    let mut rows: BTreeMap<_, Vec<&Capability>> = BTreeMap::new();
    for capability in off {
        let Capability { at, name, reason, .. } = capability;
        rows.entry((at, name, reason)).or_default().push(capability);
    }
    let mut table = Table::new(["OFF", "AT", "SINCE", "NEXT TRY", "WHY, AND WHAT TO DO"]);
    for ((at, name, reason), alike) in rows {
        let at = match (&alike[..], alike[0].port.as_ref()) {
            ([_], Some(port)) => port.clone(),
            (many, Some(_)) => format!("{} ports", many.len()),
            (_, None) => at.as_str().to_owned(),
        };
        let since = alike.iter().map(|capability| capability.since_s).max().unwrap_or(0);
        let next = match alike.iter().filter_map(|capability| capability.next_try_s).min() {
            Some(0) => "now".to_owned(),
            Some(seconds) => format!("in {}", duration(seconds)),
            None => "-".to_owned(),
        };
        let remedy = alike[0].remedy.as_deref().unwrap_or_default();
        let text = format!("{}: {remedy}", reason.as_deref().unwrap_or_default());
        table.row([name.to_string(), at, duration(since), next, text]);
    }
    table
}

/// Describes how gossip is protected.
fn gossip_protection(status: &Status) -> String {
    match (&status.keys[..], status.insecure) {
        (_, true) => "UNENCRYPTED: insecure = true".to_owned(),
        ([], false) => "not known yet".to_owned(),
        ([used], false) => format!("key {used}"),
        ([used, others @ ..], false) => {
            format!("key {used} in use, also accepted: {}", join(others))
        }
    }
}

fn topic_name(topic: ProblemTopic) -> &'static str {
    match topic {
        ProblemTopic::Underlay => "underlay",
        ProblemTopic::Tunnel => "tunnel",
        ProblemTopic::Gossip => "gossip",
        ProblemTopic::Storage => "storage",
        ProblemTopic::Lease => "lease",
        ProblemTopic::Host => "host",
        ProblemTopic::Masquerade => "masquerade",
        ProblemTopic::Sysctl => "sysctl",
        ProblemTopic::Pod => "pod",
        ProblemTopic::Tables => "tables",
        ProblemTopic::Conflict => "conflict",
        ProblemTopic::Objects => "objects",
        ProblemTopic::Kubernetes => "kubernetes",
        ProblemTopic::Path => "path",
        ProblemTopic::Data => "data",
        ProblemTopic::Dns => "dns",
        ProblemTopic::Keys => "keys",
        ProblemTopic::Addresses => "addresses",
    }
}

fn or_dash(value: Option<u16>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use api::capability::{CapabilityName, CapabilityScope};
    use api::{LeasePhase, PoolStatus, Problem};
    use overlay::seal::KeyId;
    use vswitch::mac::Mac;

    use super::*;

    #[test]
    fn plaintext_tunnels_are_named_with_their_cause() {
        let link = |state| api::encryption::LinkStatus { state, session_age_s: None };
        let mut encryption = EncryptionStatus::default();
        encryption.links.insert("a".to_owned(), link(LinkState::Encrypted));
        encryption.links.insert("b".to_owned(), link(LinkState::Plaintext));
        encryption.plaintext.insert(PlaintextCause::OlderRelease, vec!["old".to_owned()]);
        encryption
            .plaintext
            .insert(PlaintextCause::Private, (1..8).map(|n| format!("n{n}")).collect());

        assert_eq!(
            encryption_lines(&encryption),
            [
                "1 encrypted",
                "plaintext to old: the release there is older than 0.1.4",
                "plaintext to n1, n2, n3, n4, n5 and 2 more: both ends have private addresses",
            ]
        );
    }

    #[test]
    fn status_lists_problems_last() {
        let on = Capability {
            name: CapabilityName::UdpGro,
            at: CapabilityScope::Tunnel,
            port: None,
            on: true,
            value: None,
            reason: None,
            remedy: None,
            since_s: 61,
            next_try_s: None,
        };
        let off = |name, at, port: Option<&str>, next_try_s| Capability {
            name,
            at,
            port: port.map(str::to_owned),
            on: false,
            reason: Some("refused".to_owned()),
            remedy: Some("do this".to_owned()),
            next_try_s,
            ..on.clone()
        };
        let pool =
            |prefix: &str, used, free| PoolStatus { prefix: prefix.parse().unwrap(), used, free };
        let (v4, v6) = ("10.244.1.0/24", "fd00:10:244:1::/64");
        let mut status = Status {
            secondary: false,
            version: "0.1.0".to_owned(),
            network: "prod".to_owned(),
            name: "host1".to_owned(),
            node_id: "00ff".to_owned(),
            underlay: Some([192, 168, 10, 11].into()),
            underlay_mtu: Some(1500),
            pod_mtu: Some(1450),
            vtep_mac: Mac([2, 0, 0, 0, 0, 1]),
            leases: vec![v4.parse().unwrap(), v6.parse().unwrap()],
            lease_state: LeasePhase::Held,
            addresses: vec![pool(v4, 2, 251), pool(v6, 2, u64::MAX)],
            insecure: false,
            keys: vec![KeyId([1; 8]), KeyId([2; 8])],
            nodes_alive: 3,
            map_generation: 7,
            tables_generation: 9,
            pods: 2,
            objects: Counts { files: 1, accepted: 3, refused: 1, ignored: 0 },
            api_server: None,
            uptime_s: 61,
            ready: true,
            problems: vec![Problem {
                topic: ProblemTopic::Masquerade,
                text: "`nft` is not there".to_owned(),
            }],
            capabilities: vec![
                on.clone(),
                off(CapabilityName::TapUso, CapabilityScope::Port, Some("a/web"), None),
                off(CapabilityName::TapUso, CapabilityScope::Port, Some("a/db"), None),
                off(CapabilityName::GsoWrite, CapabilityScope::Port, Some("a/db"), Some(0)),
                off(CapabilityName::UdpGso, CapabilityScope::Tunnel, None, Some(20)),
            ],
        };
        let print = |status: &Status| {
            let mut text = Vec::new();
            print_status(
                &Report {
                    status: status.clone(),
                    fast_path: FastPathStatus::default(),
                    egress_addresses: Vec::new(),
                    encryption: EncryptionStatus::default(),
                    sites: SitesStatus::default(),
                    links: LinksStatus::default(),
                    faults: Vec::new(),
                },
                &mut text,
            )
            .unwrap();
            String::from_utf8(text).unwrap()
        };
        assert_eq!(
            print(&status),
            "\
node       host1 (00ff)
network    prod
ready      yes
lease      10.244.1.0/24, fd00:10:244:1::/64 (held)
addresses  10.244.1.0/24: 2 used, 251 free
           fd00:10:244:1::/64: 2 used, plenty free
underlay   192.168.10.11, mtu 1500
pods       2, mtu 1450
data path  userspace
objects    3 accepted, 1 refused, 0 ignored
nodes      3 alive, map version 7
gossip     key 0101010101010101 in use, also accepted: 0202020202020202
vtep       02:00:00:00:00:01
uptime     1 min 1 s
version    0.1.0
kernel     1 of 5 features in use

OFF        AT       SINCE      NEXT TRY  WHY, AND WHAT TO DO
udp_gso    tunnel   1 min 1 s  in 20 s   refused: do this
tap_uso    2 ports  1 min 1 s  -         refused: do this
gso_write  a/db     1 min 1 s  now       refused: do this

PROBLEM
masquerade  `nft` is not there
"
        );
        status.capabilities.truncate(1);
        let text = print(&status);
        assert!(text.contains("version    0.1.0\nkernel     all features in use\n\nPROBLEM\n"));
        status.capabilities.clear();
        assert!(!print(&status).contains("kernel"), "no capabilities are known yet");
    }

    #[test]
    fn pods_in_userspace_and_the_qdisc_are_noted() {
        let plain = FastPathStatus { active: true, pods: 2, ..FastPathStatus::default() };
        assert_eq!(data_path_notes(&plain, 2), [""; 0]);
        assert!(data_path_notes(&plain, 5)[0].starts_with("3 in userspace"));

        let filtered =
            FastPathStatus { active: true, has_underlay_filter: true, ..FastPathStatus::default() };
        assert!(data_path_notes(&filtered, 0)[0].contains("clsact"));
    }
}
