//! The cluster zones: `cluster.local` and the reverse zones of cluster addresses. No I/O.
//!
//! Implements the Kubernetes DNS specification 1.1.0. Unspecified cases follow the CoreDNS
//! `kubernetes` plugin.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{A, AAAA, CNAME, HINFO, NS, PTR, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use ipnetwork::IpNetwork;

use super::answer::{Answer, server_name, soa};
use super::directory::{Directory, Endpoint, Port, Target, protocol_label, undashed};
use super::place;

/// The specification version reported by the `dns-version` record.
const SPECIFICATION: &str = "1.1.0";

/// Which names of the form `10-244-1-7.NAMESPACE.pod` exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodNames {
    /// No pod names exist.
    Disabled,
    /// Any label that spells an address resolves, whether or not the pod exists.
    Insecure,
    /// Only the names of existing pods resolve.
    Verified,
}

/// The zones derived from cluster state.
#[derive(Debug)]
pub struct ClusterZones {
    domain: Name,
    ttl: u32,
    pods: PodNames,
    /// This server's configured addresses.
    servers: Vec<IpAddr>,
    /// The ranges whose reverse names are served, each with its enclosing reverse zone.
    reverse: ArcSwap<Vec<(IpNetwork, Name)>>,
}

/// The result of a lookup in local zones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// A final answer.
    Answer(Answer),
    /// A CNAME: the answer so far, and the target to look up next.
    Alias(Answer, Name),
    /// The name is outside these zones.
    Foreign,
}

impl ClusterZones {
    pub(crate) fn ttl(&self) -> u32 {
        self.ttl
    }

    /// Creates the zone `domain` and the reverse zones of `ranges`. `ttl` is in seconds.
    pub fn new(
        domain: Name,
        ttl: u32,
        pods: PodNames,
        servers: Vec<IpAddr>,
        ranges: impl IntoIterator<Item = IpNetwork>,
    ) -> Self {
        let reverse = ArcSwap::from_pointee(reverse_zones(ranges));
        Self { domain, ttl, pods, servers, reverse }
    }

    /// Creates the zone of the imported Services (KEP-1645).
    pub(crate) fn of_cluster_set(&self) -> Self {
        let domain = Name::from_ascii("clusterset.local.").expect("it is a valid name");
        Self::new(domain, self.ttl, PodNames::Disabled, self.servers.clone(), [])
    }

    /// Replaces the ranges whose reverse names are served.
    pub fn set_ranges(&self, ranges: impl IntoIterator<Item = IpNetwork>) {
        self.reverse.store(Arc::new(reverse_zones(ranges)));
    }

    /// The cluster's domain.
    pub fn domain(&self) -> &Name {
        &self.domain
    }

    /// Returns the distinct zone names: the domain, then the reverse zones.
    pub fn zones(&self) -> Vec<Name> {
        let mut zones = vec![self.domain.clone()];
        for (_, zone) in self.reverse.load().iter() {
            if !zones.contains(zone) {
                zones.push(zone.clone());
            }
        }
        zones
    }

    /// Whether `name` falls within one of these zones, even if it does not exist.
    pub fn contains(&self, name: &Name) -> bool {
        self.domain.zone_of(name) || self.reverse_zone_of(name).is_some()
    }

    /// Looks up a name. `directory` is `None` until the initial sync; cluster names then get
    /// SERVFAIL instead of NXDOMAIN.
    pub fn answer(&self, directory: Option<&Directory>, name: &Name, kind: RecordType) -> Found {
        let forward = self.domain.zone_of(name);
        let reverse = self.reverse_zone_of(name);
        if !forward && reverse.is_none() && !is_reverse(name) {
            return Found::Foreign;
        }
        let Some(directory) = directory else {
            return match forward || reverse.is_some() {
                true => Found::Answer(Answer::failure(ResponseCode::ServFail)),
                false => Found::Foreign,
            };
        };
        if forward {
            let owned: Vec<_> = relative_labels(&self.domain, name);
            let labels: Option<Vec<&str>> = owned.iter().map(Option::as_deref).collect();
            let Some(labels) = labels else {
                return Found::Answer(self.no_name());
            };
            return self.forward(directory, name, &labels, kind);
        }
        self.reverse(directory, name, reverse.as_ref(), kind)
    }

    fn forward(
        &self,
        directory: &Directory,
        name: &Name,
        labels: &[&str],
        kind: RecordType,
    ) -> Found {
        let found = match labels {
            [] => self.apex(directory, name, kind),
            ["dns-version"] => {
                let text = RData::TXT(TXT::new(vec![SPECIFICATION.to_owned()]));
                self.only(name, kind, RecordType::TXT, vec![text])
            }
            ["ns", "dns"] => self.addresses(name, kind, self.servers(directory)),
            ["dns" | "svc"] => self.no_data(),
            ["pod"] if self.pods != PodNames::Disabled => self.no_data(),
            [namespace, "svc"] | [namespace, "pod"] if directory.has_namespace(namespace) => {
                match self.pods == PodNames::Disabled && labels.last() == Some(&"pod") {
                    true => self.no_name(),
                    false => self.no_data(),
                }
            }
            [pod @ .., namespace, "pod"] if !pod.is_empty() => {
                self.pod(directory, name, &pod.join("."), namespace, kind)
            }
            [host, service, namespace, "svc"] if !host.starts_with('_') => {
                self.endpoint(name, directory.endpoints(namespace, service), host, kind)
            }
            // The endpoint of an import has the name of its cluster below its own.
            [host, cluster, service, namespace, "svc"] if !host.starts_with('_') => self.endpoint(
                name,
                directory.endpoints(namespace, service),
                &format!("{host}.{cluster}"),
                kind,
            ),
            [rest @ .., service, namespace, "svc"] => match directory.service(namespace, service) {
                Some(Target::External(target)) if rest.is_empty() => {
                    return self.external(name, target, kind);
                }
                Some(target) => self.service(name, (service, namespace), target, rest, kind),
                None => self.no_name(),
            },
            _ => self.no_name(),
        };
        Found::Answer(found)
    }

    fn servers(&self, directory: &Directory) -> Vec<IpAddr> {
        place::chosen(directory.servers(), &self.servers)
    }

    fn apex(&self, directory: &Directory, name: &Name, kind: RecordType) -> Answer {
        if kind == RecordType::SOA || kind == RecordType::ANY {
            return Answer::records(vec![soa(&self.domain, self.ttl)]);
        }
        let server = server_name(&self.domain);
        let mut answer = self.only(name, kind, RecordType::NS, vec![RData::NS(NS(server.clone()))]);
        if kind == RecordType::NS {
            answer.additionals = self.glue(&server, self.servers(directory));
        }
        answer
    }

    fn pod(
        &self,
        directory: &Directory,
        name: &Name,
        label: &str,
        namespace: &str,
        kind: RecordType,
    ) -> Answer {
        let exists = |address: &IpAddr| match self.pods {
            PodNames::Disabled => false,
            PodNames::Insecure => directory.has_namespace(namespace),
            PodNames::Verified => directory.is_pod(namespace, *address),
        };
        match undashed(label).filter(exists) {
            Some(address) => self.addresses(name, kind, [address]),
            None => match directory
                .named_pod(namespace, label)
                .filter(|_| self.pods != PodNames::Disabled)
            {
                Some(pod) => self.addresses(name, kind, pod.addresses.iter().copied()),
                None => self.no_name(),
            },
        }
    }

    fn external(&self, name: &Name, target: &Name, kind: RecordType) -> Found {
        let alias = Record::from_rdata(name.clone(), self.ttl, RData::CNAME(CNAME(target.clone())));
        let answer = Answer::records(vec![alias]);
        match kind == RecordType::CNAME || kind == RecordType::ANY {
            true => Found::Answer(answer),
            false => Found::Alias(answer, target.clone()),
        }
    }

    fn service(
        &self,
        name: &Name,
        (service, namespace): (&str, &str),
        target: &Target,
        rest: &[&str],
        kind: RecordType,
    ) -> Answer {
        let base = format!("{service}.{namespace}.svc");
        match (target, rest) {
            // An ExternalName Service has no subdomains.
            (Target::External(_), _) => self.no_name(),
            // The specification requires NXDOMAIN for a headless Service without endpoints.
            (Target::Headless(endpoints), _) if endpoints.is_empty() => self.no_name(),
            (_, []) if kind == RecordType::SRV => self.srv(name, &base, target, |_| true),
            (Target::Cluster { addresses, .. }, []) => {
                self.addresses(name, kind, addresses.iter().copied())
            }
            (Target::Headless(endpoints), []) => {
                self.addresses(name, kind, distinct(endpoints.iter().map(|end| end.address)))
            }
            (_, [port, protocol]) if port.starts_with('_') => {
                let wanted = |offered: &Port| {
                    protocol_label(offered.protocol) == *protocol
                        && !offered.name.is_empty()
                        && port[1..].eq_ignore_ascii_case(&offered.name)
                };
                match has_port(target, wanted) {
                    true if kind == RecordType::SRV => self.srv(name, &base, target, wanted),
                    true => self.no_data(),
                    false => self.no_name(),
                }
            }
            // An empty non-terminal: port names exist below it (RFC 8020).
            (_, [protocol]) if protocol.starts_with('_') => {
                match has_port(target, |port| protocol_label(port.protocol) == *protocol) {
                    true => self.no_data(),
                    false => self.no_name(),
                }
            }
            (Target::Cluster { .. } | Target::Headless(_), _) => self.no_name(),
        }
    }

    /// Answers for the endpoints of a Service that have the label `host`.
    fn endpoint(
        &self,
        name: &Name,
        endpoints: &[Endpoint],
        host: &str,
        kind: RecordType,
    ) -> Answer {
        let named = endpoints.iter().filter(|end| end.label().eq_ignore_ascii_case(host));
        let addresses = distinct(named.map(|end| end.address));
        match addresses.is_empty() {
            // The name of a cluster is an empty non-terminal (RFC 8020).
            true if endpoints.iter().any(|end| end.cluster() == Some(host)) => self.no_data(),
            true => self.no_name(),
            false => self.addresses(name, kind, addresses),
        }
    }

    /// Builds SRV records for the matching ports, with target addresses in the additional section.
    fn srv(
        &self,
        name: &Name,
        base: &str,
        target: &Target,
        wanted: impl Fn(&Port) -> bool,
    ) -> Answer {
        let mut offers: Vec<(u16, Name)> = Vec::new();
        let mut additionals = Vec::new();
        match target {
            Target::Cluster { addresses, ports } => {
                let host = self.absolute(base);
                additionals = self.glue(&host, addresses.iter().copied());
                // TCP and UDP may share a number, and a record must not repeat (RFC 2181 §5).
                for port in ports.iter().filter(|port| wanted(port)) {
                    let offer = (port.number, host.clone());
                    if !offers.contains(&offer) {
                        offers.push(offer);
                    }
                }
            }
            Target::Headless(endpoints) => {
                for endpoint in endpoints {
                    let host = self.absolute(&format!("{}.{base}", endpoint.label()));
                    let mut offered = false;
                    for port in endpoint.ports.iter().filter(|port| wanted(port)) {
                        let offer = (port.number, host.clone());
                        offered = true;
                        if !offers.contains(&offer) {
                            offers.push(offer);
                        }
                    }
                    if offered {
                        additionals.extend(self.glue(&host, [endpoint.address]));
                    }
                }
            }
            Target::External(_) => {}
        }
        if offers.is_empty() {
            return self.no_data();
        }
        let weight = u16::try_from(100 / offers.len()).unwrap_or(1).max(1);
        let records = offers.into_iter().map(|(port, host)| {
            let data = RData::SRV(SRV::new(0, weight, port, host));
            Record::from_rdata(name.clone(), self.ttl, data)
        });
        let mut answer = Answer::records(records.collect());
        answer.additionals = additionals;
        answer
    }

    /// Answers for the reverse name of an address that has names in `directory`.
    pub(crate) fn pointer(
        &self,
        directory: &Directory,
        name: &Name,
        kind: RecordType,
    ) -> Option<Answer> {
        let names = directory.names_of(is_reverse(name).then(|| whole_address(name))??);
        let targets = names.iter().map(|target| RData::PTR(PTR(self.absolute(target))));
        (!names.is_empty()).then(|| self.only(name, kind, RecordType::PTR, targets.collect()))
    }

    fn reverse(
        &self,
        directory: &Directory,
        name: &Name,
        zone: Option<&Name>,
        kind: RecordType,
    ) -> Found {
        let address = whole_address(name);
        let names = address.map_or(&[][..], |address| directory.names_of(address));
        let negative = |rcode| {
            zone.map_or(Found::Foreign, |zone| {
                Found::Answer(Answer::negative(rcode, soa(zone, self.ttl)))
            })
        };
        if let Some(zone) = zone.filter(|zone| *zone == name) {
            if kind == RecordType::SOA {
                return Found::Answer(Answer::records(vec![soa(zone, self.ttl)]));
            }
            if kind == RecordType::NS {
                let data = RData::NS(NS(server_name(&self.domain)));
                let record = Record::from_rdata(name.clone(), self.ttl, data);
                return Found::Answer(Answer::records(vec![record]));
            }
        }
        if names.is_empty() {
            // Names between the zone apex and a full address are empty non-terminals.
            return match address.is_some() || !is_address_prefix(name) {
                true => negative(ResponseCode::NXDomain),
                false => negative(ResponseCode::NoError),
            };
        }
        if kind != RecordType::PTR && kind != RecordType::ANY {
            return negative(ResponseCode::NoError);
        }
        let records = names.iter().map(|target| {
            let data = RData::PTR(PTR(self.absolute(target)));
            Record::from_rdata(name.clone(), self.ttl, data)
        });
        Found::Answer(Answer::records(records.collect()))
    }

    /// Answers with the addresses of the queried family, or NODATA (never NXDOMAIN) if there are
    /// none.
    fn addresses(
        &self,
        name: &Name,
        kind: RecordType,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> Answer {
        if kind == RecordType::ANY {
            return self.minimal(name);
        }
        let wanted = |address: &IpAddr| match address {
            IpAddr::V4(_) => kind == RecordType::A,
            IpAddr::V6(_) => kind == RecordType::AAAA,
        };
        let records: Vec<_> = addresses
            .into_iter()
            .filter(wanted)
            .map(|address| Record::from_rdata(name.clone(), self.ttl, address_data(address)))
            .collect();
        match records.is_empty() {
            true => self.no_data(),
            false => Answer::records(records),
        }
    }

    /// Answers for a name that has records of only one type.
    fn only(&self, name: &Name, asked: RecordType, has: RecordType, data: Vec<RData>) -> Answer {
        if asked == RecordType::ANY {
            return self.minimal(name);
        }
        if asked != has {
            return self.no_data();
        }
        let records = data.into_iter();
        let record = |data| Record::from_rdata(name.clone(), self.ttl, data);
        Answer::records(records.map(record).collect())
    }

    /// The answer to ANY at a name that exists (RFC 8482 §4.2).
    fn minimal(&self, name: &Name) -> Answer {
        let data = RData::HINFO(HINFO::new("RFC8482".to_owned(), String::new()));
        Answer::records(vec![Record::from_rdata(name.clone(), self.ttl, data)])
    }

    fn glue(&self, host: &Name, addresses: impl IntoIterator<Item = IpAddr>) -> Vec<Record> {
        let record = |address| Record::from_rdata(host.clone(), self.ttl, address_data(address));
        addresses.into_iter().map(record).collect()
    }

    fn no_data(&self) -> Answer {
        Answer::negative(ResponseCode::NoError, soa(&self.domain, self.ttl))
    }

    fn no_name(&self) -> Answer {
        Answer::negative(ResponseCode::NXDomain, soa(&self.domain, self.ttl))
    }

    /// Appends the cluster domain to a relative name. Kubernetes names are short enough to fit.
    fn absolute(&self, relative: &str) -> Name {
        Name::from_ascii(relative)
            .and_then(|name| name.append_domain(&self.domain))
            .unwrap_or_else(|_too_long| self.domain.clone())
    }

    fn reverse_zone_of(&self, name: &Name) -> Option<Name> {
        if !is_reverse(name) {
            return None;
        }
        let inside = |range: &IpNetwork| match whole_address(name) {
            Some(address) => range.contains(address),
            None => true,
        };
        let zones = self.reverse.load();
        let zone = zones.iter().find(|(range, zone)| zone.zone_of(name) && inside(range));
        zone.map(|(_, zone)| zone.clone())
    }
}

fn has_port(target: &Target, wanted: impl Fn(&Port) -> bool) -> bool {
    match target {
        Target::Cluster { ports, .. } => ports.iter().any(wanted),
        Target::Headless(endpoints) => {
            endpoints.iter().flat_map(|end: &Endpoint| &end.ports).any(wanted)
        }
        Target::External(_) => false,
    }
}

fn distinct(addresses: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let mut seen = std::collections::HashSet::new();
    addresses.filter(|address| seen.insert(*address)).collect()
}

fn address_data(address: IpAddr) -> RData {
    match address {
        IpAddr::V4(v4) => RData::A(A(v4)),
        IpAddr::V6(v6) => RData::AAAA(AAAA(v6)),
    }
}

/// Returns the lowercased labels before the zone name, with `None` for a non-UTF-8 label.
fn relative_labels(zone: &Name, name: &Name) -> Vec<Option<String>> {
    let count = usize::from(name.num_labels()).saturating_sub(usize::from(zone.num_labels()));
    let text = |label: &[u8]| String::from_utf8(label.to_ascii_lowercase()).ok();
    name.iter().take(count).map(text).collect()
}

fn is_reverse(name: &Name) -> bool {
    let mut labels = name.iter().rev();
    let top = labels.next().is_some_and(|label| label.eq_ignore_ascii_case(b"arpa"));
    top && labels.next().is_some_and(|label| {
        label.eq_ignore_ascii_case(b"in-addr") || label.eq_ignore_ascii_case(b"ip6")
    })
}

/// Whether a reverse name spells a valid address prefix. No other names exist in a reverse zone.
fn is_address_prefix(name: &Name) -> bool {
    name.parse_arpa_name().is_ok()
}

/// Returns the address if the reverse name spells a complete one.
fn whole_address(name: &Name) -> Option<IpAddr> {
    let net = name.parse_arpa_name().ok()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

/// Pairs each range with its enclosing reverse zone.
fn reverse_zones(ranges: impl IntoIterator<Item = IpNetwork>) -> Vec<(IpNetwork, Name)> {
    ranges.into_iter().map(|range| (range, reverse_zone(range))).collect()
}

/// Returns the smallest reverse zone containing `range`, on an octet (IPv4) or nibble (IPv6)
/// boundary.
fn reverse_zone(range: IpNetwork) -> Name {
    let labels: Vec<String> = match range {
        IpNetwork::V4(v4) => {
            let bytes = v4.network().octets();
            bytes.iter().take(usize::from(v4.prefix() / 8)).map(ToString::to_string).collect()
        }
        IpNetwork::V6(v6) => {
            let bytes = v6.network().octets();
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            digits.take(usize::from(v6.prefix() / 4)).map(|digit| format!("{digit:x}")).collect()
        }
    };
    let top = if range.is_ipv4() { "in-addr.arpa." } else { "ip6.arpa." };
    let text: String = labels.iter().rev().map(|label| format!("{label}.")).collect();
    Name::from_ascii(text + top).unwrap_or_else(|_never| Name::root())
}

#[cfg(test)]
#[path = "tests/cluster.rs"]
mod tests;
