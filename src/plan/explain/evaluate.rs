//! Evaluation of a [`Query`] against a node's switch tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use conf::cluster::{Protocol, ServicePort, ServiceType, ServiceView};
use vswitch::pipeline::explain::{Explanation, Outcome, Question, explain_as};
use vswitch::service::{
    self, Class, Decision, EndpointState, Family, FrontendKind, Target, TrafficPolicy, decide,
};
use vswitch::tables::{Route, Tables};
use vswitch::verdict::Reason;

use super::ends::{self, Caller, Destination};
use super::world::Known;
use super::{
    Answer, Candidate, Details, Explained, Query, Verdict, domains, egress, path, policies,
};
use crate::compile::endpoints::port_name;
use crate::compile::policies::protocol_of;

/// Maximum number of nodes compared when the query names none.
const NODES_MAX: usize = 64;

/// A packet with resolved addresses and port.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

/// Evaluates a query.
///
/// # Errors
/// If a name cannot be resolved, or the result depends on a node that the query does not specify.
pub fn explain(known: &Known<'_>, query: &Query) -> Result<Explained, String> {
    let mut caller = ends::caller(known, &query.from)?;
    caller.looked_up = domains::domain_name(&query.to).filter(|_| !known.world.has(&query.to));
    let protocol = query.protocol.as_deref().map(ends::protocol).transpose()?;
    match ends::destination(known, &caller, &query.to)? {
        Destination::Addresses { title, addresses, pod, service } => {
            let named = match (&service, &pod) {
                (Some(view), _) => ends::service_ports(view),
                (None, Some(pod)) => ends::pod_ports(pod),
                (None, None) => Vec::new(),
            };
            let (protocol, port) = ends::port(&query.port, protocol, &named)?;
            let (from, to) = ends::pair(&caller, &addresses, &title)?;
            let packet = Packet { from, to, protocol, port };
            let mut explained = evaluate_one(known, query, &caller, &title, packet)?;
            explained.details.notes.extend(service.and_then(|view| other_protocol(&view, &packet)));
            let origin = caller.looked_up.as_ref().map(|name| domains::origin(known, name));
            explained.details.notes.extend(origin);
            Ok(explained)
        }
        Destination::Service(view) => {
            to_service(known, query, &Caller { looked_up: None, ..caller }, &view, protocol)
        }
    }
}

/// Returns the protocol, source and destination of the packet that a query describes.
pub fn resolve(known: &Known<'_>, query: &Query) -> Result<(Protocol, [SocketAddr; 2]), String> {
    let caller = ends::caller(known, &query.from)?;
    let destination = ends::destination(known, &caller, &query.to)?;
    let (addresses, named) = match &destination {
        Destination::Addresses { addresses, service: Some(view), .. } => {
            (&addresses[..], ends::service_ports(view))
        }
        Destination::Addresses { addresses, pod, .. } => {
            (&addresses[..], pod.as_deref().map(ends::pod_ports).unwrap_or_default())
        }
        Destination::Service(view) if view.cluster_ips.is_empty() => {
            return Err(format!(
                "Service {} has no cluster IP: name one of its endpoints",
                view.service.id
            ));
        }
        Destination::Service(view) => (&view.cluster_ips[..], ends::service_ports(view)),
    };
    let protocol = query.protocol.as_deref().map(ends::protocol).transpose()?;
    let (protocol, port) = ends::port(&query.port, protocol, &named)?;
    let (from, to) = ends::pair(&caller, addresses, &query.to)?;
    Ok((protocol, [(from, 0).into(), (to, port).into()]))
}

fn to_service(
    known: &Known<'_>,
    query: &Query,
    caller: &Caller,
    view: &ServiceView,
    protocol: Option<Protocol>,
) -> Result<Explained, String> {
    let service = &view.service;
    let title = format!("Service {}", service.id);
    let (protocol, port) = ends::port(&query.port, protocol, &ends::service_ports(view))?;
    let declared = service.ports.iter().find(|one| one.protocol == protocol && one.port == port);
    let name = declared.map(|declared| port_name(service, declared));
    let unaddressed = |verdict, reason: String| Explained {
        answer: Answer {
            verdict,
            service: name.clone().or_else(|| Some(format!("{}:{port}", service.id))),
            endpoints: Vec::new(),
            masquerade: false,
            reason,
            egress: None,
            ingress: None,
        },
        details: Details {
            from: titled(caller, caller.addresses.first()),
            to: format!("{title}, {protocol} port {port}"),
            ..Details::default()
        },
    };
    if let Some(problem) = &view.refused {
        let reason = format!(
            "the Service was rejected ({}: {}), so it has no address or DNS name",
            problem.field, problem.reason
        );
        return Ok(unaddressed(Verdict::Reject, reason));
    }
    if service.kind == ServiceType::ExternalName {
        let target = service.external_name.as_deref().unwrap_or_default();
        let reason = format!(
            "ExternalName Service: DNS returns CNAME {target} and the client connects to it \
             directly, without NAT"
        );
        return Ok(unaddressed(Verdict::Forward, reason));
    }
    if service.is_headless() {
        return to_headless(known, query, caller, view, (protocol, port), declared);
    }
    let (from, to) = ends::pair(caller, &view.cluster_ips, &title)?;
    let packet = Packet { from, to, protocol, port };
    let mut explained = evaluate_one(known, query, caller, &title, packet)?;
    let notes = &mut explained.details.notes;
    notes.extend(other_protocol(view, &packet));
    if !service.proxied {
        notes.push(
            "the switch ignores this Service because it has the label \
             service.kubernetes.io/service-proxy-name or service.kubernetes.io/headless"
                .to_owned(),
        );
    }
    Ok(explained)
}

/// Explains a headless Service: DNS returns its endpoints and the client connects directly.
fn to_headless(
    known: &Known<'_>,
    query: &Query,
    caller: &Caller,
    view: &ServiceView,
    (protocol, port): (Protocol, u16),
    declared: Option<&ServicePort>,
) -> Result<Explained, String> {
    let id = &view.service.id;
    let title = format!("headless Service {id}");
    let service = match declared {
        Some(declared) => port_name(&view.service, declared),
        None => format!("{id}:{port}"),
    };
    let by_name = query.port.parse::<u16>().is_err();
    // A named port resolves through SRV to each endpoint's port. A number is dialed as is.
    let offered = declared.and_then(|port| view.endpoints.port(&port.name, port.protocol));
    let offered: Vec<(IpAddr, u16)> = match offered {
        Some(offered) => view
            .endpoints
            .of_port(offered)
            .map(|(endpoint, number)| (endpoint.address, number))
            .collect(),
        None => Vec::new(),
    };
    let target = |address: IpAddr| {
        let of = offered.iter().find(|(of, _)| *of == address);
        of.map(|(_, number)| *number)
    };
    let named: Vec<IpAddr> =
        view.endpoints.endpoints.iter().filter(|end| end.ready).map(|end| end.address).collect();
    let mut notes = Vec::new();
    let differing = offered.iter().find(|(_, number)| *number != port);
    if let (false, Some((address, number))) = (by_name, differing) {
        notes.push(format!(
            "Service port {port} is port {number} on {address}, but a headless Service does not \
             translate ports; dial {number} or look up the SRV record"
        ));
    }
    let packet = |address: &IpAddr| {
        let (from, to) = ends::pair(caller, &[*address], &title).ok()?;
        let port = if by_name { target(to).unwrap_or(port) } else { port };
        Some(Packet { from, to, protocol, port })
    };
    let packets: Vec<Packet> = named.iter().filter_map(packet).collect();
    let mut explained: Option<Explained> = None;
    for one in evaluate(known, query, caller, &title, &packets)? {
        match &mut explained {
            None => explained = Some(one),
            Some(all) if all.answer.verdict > one.answer.verdict => {
                all.answer.verdict = one.answer.verdict;
                all.answer.endpoints = one.answer.endpoints;
                all.answer.egress = one.answer.egress;
                all.answer.ingress = one.answer.ingress;
            }
            Some(all) if all.answer.verdict == one.answer.verdict => {
                all.answer.endpoints.extend(one.answer.endpoints);
            }
            Some(_) => {}
        }
    }
    let Some(mut explained) = explained else {
        let reason = match named.is_empty() {
            true => "no endpoint is ready: the name does not exist (NXDOMAIN), so nothing is sent",
            false => "no endpoint has an address of the client's family, so nothing is sent",
        };
        let answer = Answer {
            verdict: Verdict::Reject,
            service: Some(service),
            endpoints: Vec::new(),
            masquerade: false,
            reason: reason.to_owned(),
            egress: None,
            ingress: None,
        };
        let details = Details {
            from: titled(caller, caller.addresses.first()),
            to: format!("{title}, {protocol} port {port}"),
            ..Details::default()
        };
        return Ok(Explained { answer, details });
    };
    let count = explained.answer.endpoints.len();
    if explained.answer.verdict == Verdict::Forward {
        explained.answer.reason = format!(
            "headless: DNS returns the addresses of {count} ready endpoints and the client \
             connects to one directly, without NAT"
        );
    }
    explained.answer.service = Some(service);
    explained.details.notes.extend(notes);
    explained.details.to = format!("{title}, {protocol} port {port}");
    Ok(explained)
}

/// Returns a hint if the Service has this port only under another protocol.
fn other_protocol(view: &ServiceView, packet: &Packet) -> Option<String> {
    let ports = view.service.ports.iter().filter(|port| port.port == packet.port);
    let others: Vec<&str> = ports.map(|port| port.protocol.as_str()).collect();
    let is_hidden = !others.is_empty() && !others.contains(&packet.protocol.as_str());
    is_hidden.then(|| {
        let (port, others) = (packet.port, others.join(" and "));
        format!("port {port} of {} is {others}: specify --proto", view.service.id)
    })
}

fn evaluate_one(
    known: &Known<'_>,
    query: &Query,
    caller: &Caller,
    title: &str,
    packet: Packet,
) -> Result<Explained, String> {
    let mut one = evaluate(known, query, caller, title, &[packet])?;
    one.pop().ok_or_else(|| "no packet to evaluate".to_owned())
}

/// Picks the deciding node and evaluates packets from one source on it.
fn evaluate(
    known: &Known<'_>,
    query: &Query,
    caller: &Caller,
    title: &str,
    packets: &[Packet],
) -> Result<Vec<Explained>, String> {
    let Some(packet) = packets.first() else { return Ok(Vec::new()) };
    let at = |node: &str| at_node(known, node, caller, title, packets);
    if let Some(node) = &query.node {
        if !known.world.has(node) {
            return Err(ends::no_node(known, node));
        }
        return Ok(at(node));
    }
    let is_known = |node: &Arc<str>| known.world.has(node);
    let destination = || ends::node_at(known, packet.to);
    if let Some(node) = caller.node.clone().filter(is_known).or_else(destination).filter(is_known) {
        return Ok(at(&node));
    }
    // An external client and an address that any node may serve.
    if let Some((own, _)) = known.own {
        return Ok(at(own));
    }
    let mut nodes = known.world.names();
    let Some(first) = nodes.next() else { return Ok(at("")) };
    let mut found = at(first);
    let answers = |found: &[Explained]| -> Vec<Answer> {
        found.iter().map(|explained| explained.answer.clone()).collect()
    };
    for node in nodes.take(NODES_MAX) {
        if answers(&at(node)) != answers(&found) {
            return Err(format!(
                "the result differs between nodes; select the ingress node with --node ({})",
                known.world.names().take(20).map(AsRef::as_ref).collect::<Vec<_>>().join(", ")
            ));
        }
    }
    for explained in &mut found {
        explained.details.node = Some("any node".to_owned());
    }
    Ok(found)
}

/// Evaluates packets against one node's tables.
fn at_node(
    known: &Known<'_>,
    node: &str,
    caller: &Caller,
    title: &str,
    packets: &[Packet],
) -> Vec<Explained> {
    let own = known.own.filter(|(own, _)| *own == node).map(|(_, tables)| tables);
    let plan = match (own, &known.world.live) {
        (Some(_), Some(live)) => Arc::clone(&live.plan),
        _ => {
            let targets = packets.iter().map(|packet| (packet.to, packet.port)).collect();
            Arc::new(known.world.plan(node, known.state, known.config, &targets))
        }
    };
    let tables = own.unwrap_or_else(|| plan.tables());

    let evaluate = |packet: &Packet| {
        let class = Class::of(tables, packet.from);
        let mut explained = evaluate_packet(known, (node, tables), caller, title, packet, class);
        let is_switched = explained.details.node.is_some() && explained.answer.service.is_none();
        explained.details.notes.extend(path::note(&plan, packet.to).filter(|_| is_switched));
        explained
    };
    packets.iter().map(evaluate).collect()
}

pub(super) fn evaluate_packet(
    known: &Known<'_>,
    (node, tables): (&str, &Tables),
    caller: &Caller,
    title: &str,
    packet: &Packet,
    class: Class,
) -> Explained {
    let Packet { from, to, protocol, port } = *packet;
    let protocol = protocol_of(protocol);
    let question = Question { from, to, port, protocol };
    let mut details = Details {
        from: titled(caller, Some(&from)),
        to: format!("{title}, {protocol} to {}", SocketAddr::new(to, port)),
        node: Some(node.to_owned()),
        ..Details::default()
    };
    if let Some(reason) = bypass_reason(tables, class, &question) {
        details.node = None;
        let answer = Answer {
            verdict: Verdict::Forward,
            service: None,
            endpoints: vec![SocketAddr::new(to, port).to_string()],
            masquerade: false,
            reason: reason.to_owned(),
            egress: None,
            ingress: None,
        };
        return Explained { answer, details };
    }
    let explanation = explain_as(tables, class, &question);
    describe_rule(&explanation, &mut details);
    describe_source(tables, &explanation, from, &mut details);
    describe_candidates(known, tables, &explanation, to, &mut details);
    if explanation.service.is_none() {
        details.notes.extend(remote_node_port_note(tables, &question));
    }
    if explanation.drop == Some(Reason::Martian)
        && matches!(to, IpAddr::V4(v4) if v4.is_link_local())
    {
        details.notes.push(
            "a pod reaches a link-local address if its node has that address or sets `forward` \
             under [link_local]; only the daemon on the pod's node can check this"
                .to_owned(),
        );
    }
    let endpoints = explanation.endpoints.iter();
    let answer = Answer {
        verdict: match explanation.outcome {
            Outcome::Forward => Verdict::Forward,
            Outcome::Reject => Verdict::Reject,
            Outcome::Drop => Verdict::Drop,
        },
        service: explanation.service.clone(),
        endpoints: endpoints
            .map(|(address, port)| SocketAddr::new(*address, *port).to_string())
            .collect(),
        masquerade: explanation.masquerade,
        reason: match explanation.drop {
            Some(reason) => format!("{} ({reason})", explanation.reason.trim_end_matches('.')),
            None => explanation.reason.clone(),
        },
        egress: None,
        ingress: None,
    };
    let mut explained = Explained { answer, details };
    let names = |endpoint, traffic| {
        let frontend = SocketAddr::new(to, port);
        let way = domains::Way { from, frontend, endpoint, traffic };
        domains::looked_up(known, tables, way, caller.looked_up.as_deref())
    };
    policies::add(known, (from, &names), protocol, &explanation.endpoints, &mut explained);
    if explained.answer.verdict == Verdict::Forward {
        egress::add(known, tables, from, &mut explained);
    }
    explained
}

/// Returns a note if the destination is a NodePort that only the receiving node will resolve.
fn remote_node_port_note(tables: &Tables, question: &Question) -> Option<String> {
    let Question { to, port, protocol, .. } = *question;
    let service = tables.services().node_port(Family::of(to), port, protocol)?;
    let is_left = tables.is_node(to) && service.spec().external_policy == TrafficPolicy::Local;
    is_left.then(|| {
        format!(
            "port {port} is a node port of {} with externalTrafficPolicy Local: the node at {to} \
             forwards it only to its local endpoints",
            service.spec().name
        )
    })
}

/// Returns the reason if a packet bypasses the switch. The kernel routes or delivers packets from a
/// node or an external client that are not for a pod or a Service.
fn bypass_reason(tables: &Tables, class: Class, question: &Question) -> Option<&'static str> {
    let target = Target { address: question.to, port: Some((question.protocol, question.port)) };
    let is_plain = matches!(decide(tables, class, question.from, target), Decision::Pass);
    if class == Class::Pod || !is_plain {
        return None;
    }
    match tables.route(question.to) {
        Route::Host => Some("delivered locally by the node's kernel, bypassing the switch"),
        Route::Outside => Some("not for a pod or a Service: routed by the node's kernel"),
        Route::Node(_) if tables.is_node(question.to) => {
            Some("host-to-host traffic uses the underlay, bypassing the switch")
        }
        Route::Node(_) | Route::Port(_) | Route::Router | Route::Nobody => None,
    }
}

fn describe_rule(explanation: &Explanation, details: &mut Details) {
    let class = match explanation.class {
        Class::Pod => "a pod",
        Class::Node => "the node itself",
        Class::Outside => "an external client",
        Class::Peer => "another node, through the tunnel",
    };
    let Some((kind, policy)) = explanation.choice else {
        details.rule = Some(format!("the sender is {class}"));
        return;
    };
    let policy = match policy {
        TrafficPolicy::Cluster => "Cluster",
        TrafficPolicy::Local => "Local",
    };
    let frontend = match kind {
        FrontendKind::ClusterIp => "the cluster IP",
        FrontendKind::ExternalIp => "an external IP",
        FrontendKind::LoadBalancer => "the load balancer's address",
        FrontendKind::NodePort => "a node port",
        FrontendKind::HostPort => "a host port",
    };
    let detail = match (kind, explanation.class) {
        (FrontendKind::ClusterIp, _) => format!("internalTrafficPolicy {policy} applies"),
        (_, Class::Outside | Class::Peer) => format!("externalTrafficPolicy {policy} applies"),
        (_, Class::Pod | Class::Node) => {
            "in-cluster traffic uses all endpoints, regardless of externalTrafficPolicy".to_owned()
        }
    };
    details.rule = Some(format!("from {class} to {frontend}: {detail}"));
}

fn describe_source(
    tables: &Tables,
    explanation: &Explanation,
    from: IpAddr,
    details: &mut Details,
) {
    if explanation.outcome != Outcome::Forward {
        return;
    }
    let switch = tables.masquerade().for_family_of(from);
    let switch = switch.map_or_else(|| "the switch".to_owned(), |address| address.to_string());
    let pairs = explanation.endpoints.iter();
    let masqueraded = pairs
        .filter(|(address, _)| service::must_masquerade(tables, explanation.class, from, *address))
        .count();
    details.source =
        Some(match (explanation.masquerade, masqueraded == explanation.endpoints.len()) {
            (true, true) => format!("SNAT to {switch}, so that replies return through this switch"),
            (true, false) => {
                format!("SNAT to {switch} for endpoints whose replies would bypass this switch")
            }
            (false, _) => format!("kept: {from}"),
        });
}

fn describe_candidates(
    known: &Known<'_>,
    tables: &Tables,
    explanation: &Explanation,
    to: IpAddr,
    details: &mut Details,
) {
    let Some(name) = &explanation.service else { return };
    let Some(service) = tables.services().service(name, Family::of(to)) else { return };
    let spec = service.spec();
    let view = name.rsplit_once(':').and_then(|(id, _)| id.split_once('/'));
    let view = view.and_then(|(namespace, name)| known.state.service(namespace, name));
    let policy = explanation.choice.map(|(_, policy)| policy);
    let declared: BTreeMap<IpAddr, _> = view
        .into_iter()
        .flat_map(|view| view.endpoints.endpoints.iter().map(|end| (end.address, end)))
        .collect();
    let may_be_chosen: BTreeSet<_> = explanation.endpoints.iter().copied().collect();
    for endpoint in &spec.endpoints {
        let declared = declared.get(&endpoint.address);
        let pod = declared.and_then(|end| end.pod.as_ref()).map(ToString::to_string);
        let node = declared.and_then(|end| end.node.as_ref()).map(ToString::to_string);
        let chosen = may_be_chosen.contains(&(endpoint.address, endpoint.port));
        let is_local = policy == Some(TrafficPolicy::Local);
        let why = match endpoint.state {
            _ if chosen => "",
            EndpointState::Unavailable => "is not ready",
            EndpointState::Ready | EndpointState::Draining if policy.is_none() => "",
            EndpointState::Ready | EndpointState::Draining if is_local && !endpoint.is_local => {
                "is not on this node, and the policy is Local"
            }
            EndpointState::Draining => "is terminating, and others are ready",
            EndpointState::Ready => "is excluded by topology hints",
        };
        details.candidates.push(Candidate {
            endpoint: SocketAddr::new(endpoint.address, endpoint.port).to_string(),
            pod,
            node,
            state: match endpoint.state {
                EndpointState::Ready => "ready",
                EndpointState::Draining => "terminating",
                EndpointState::Unavailable => "not ready",
            }
            .to_owned(),
            chosen,
            why: why.to_owned(),
        });
    }
    if let Some(affinity) = spec.affinity {
        details.notes.push(format!(
            "sessionAffinity ClientIP: a client keeps its endpoint for {} s after its last connection",
            affinity.as_secs()
        ));
    }
}

fn titled(caller: &Caller, address: Option<&IpAddr>) -> String {
    match address {
        Some(address) => format!("{}, {address}", caller.title),
        None => caller.title.clone(),
    }
}
