//! The `[dns]` section.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use hickory_proto::rr::{Name, Record};
use hickory_proto::serialize::txt::Parser;
use serde::{Deserialize, Serialize};

use crate::node::check::parses;
use crate::node::field::{Default as Omitted, Field, Kind, PATH, Section, as_text};

/// The `[dns]` section, which configures the node-local cluster DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsConfig {
    /// Whether this node runs the DNS server.
    pub enabled: bool,
    /// The cluster's domain.
    pub domain: DomainName,
    /// Addresses that pods send queries to, at most one per IP family.
    pub addresses: Vec<IpAddr>,
    /// TTL of cluster records, in seconds.
    pub ttl_s: u32,
    /// Which IP-based pod records are served.
    pub pods: PodRecords,
    /// Whether the server expands the pod's search path itself.
    pub autopath: bool,
    /// Upstream resolvers for all other names. Empty uses those in `resolv_conf`.
    pub upstreams: Vec<Upstream>,
    /// The file with the node's resolvers and search domains.
    pub resolv_conf: PathBuf,
    /// Zones that are forwarded to specific resolvers.
    pub stubs: Vec<Stub>,
    /// Authoritative zones. Names that are not in `records` get NXDOMAIN.
    pub zones: Vec<DomainName>,
    /// Static records.
    pub records: Vec<StaticRecord>,
    /// Maximum number of cached upstream responses.
    pub cache_entries: u32,
    /// How long an expired response is served while no upstream responds, in seconds.
    pub serve_stale_s: u32,
}

impl Default for DnsConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            domain: DomainName(
                Name::from_ascii("cluster.local.").unwrap_or_else(|_never| Name::root()),
            ),
            addresses: vec![IpAddr::from([10, 96, 0, 10])],
            ttl_s: 5,
            pods: PodRecords::Insecure,
            autopath: false,
            upstreams: Vec::new(),
            resolv_conf: "/etc/resolv.conf".into(),
            stubs: Vec::new(),
            zones: Vec::new(),
            records: Vec::new(),
            cache_entries: 10_000,
            serve_stale_s: 3600,
        }
    }
}

/// Which names of the form `10-244-1-7.NAMESPACE.pod.DOMAIN` exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PodRecords {
    /// No pod records.
    Disabled,
    /// Any address in an existing namespace.
    Insecure,
    /// Only addresses of existing pods.
    Verified,
}

/// A domain name, with or without the trailing dot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DomainName(Name);

impl DomainName {
    /// Returns the fully qualified name.
    pub fn name(&self) -> &Name {
        &self.0
    }
}

impl FromStr for DomainName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let short = text.strip_suffix('.').unwrap_or(text);
        let label = |label: &str| !label.is_empty() && label.bytes().all(good);
        if !short.split('.').all(label) {
            return Err("a domain is letters, digits, - and _, with dots between its labels".into());
        }
        let mut name = Name::from_ascii(short).map_err(|error| error.to_string())?.to_lowercase();
        name.set_fqdn(true);
        Ok(Self(name))
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.to_ascii().trim_end_matches('.'))
    }
}

/// An upstream resolver: `address`, `address:port` or `[v6]:port`. The default port is 53.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Upstream(SocketAddr);

impl Upstream {
    /// Returns the resolver's socket address.
    pub fn address(self) -> SocketAddr {
        self.0
    }
}

impl FromStr for Upstream {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let plain = text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 53));
        let address = match plain {
            Ok(address) => address,
            Err(_) => text.parse().map_err(|_| "expected an IP address or address:port")?,
        };
        if address.port() == 0 || address.ip().is_unspecified() || address.ip().is_multicast() {
            return Err("a resolver needs a unicast address and a non-zero port".into());
        }
        Ok(Self(address))
    }
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.port() {
            53 => self.0.ip().fmt(f),
            _ => self.0.fmt(f),
        }
    }
}

/// A stub zone and its resolvers: `corp.example=10.0.0.53,10.0.0.54:5353`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Stub {
    /// The zone.
    pub zone: DomainName,
    /// Its servers, at least one.
    pub servers: Vec<Upstream>,
}

impl FromStr for Stub {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (zone, servers) = text.split_once('=').ok_or("a stub is ZONE=SERVER[,SERVER...]")?;
        let servers: Result<Vec<_>, _> = servers.split(',').map(|one| one.trim().parse()).collect();
        Ok(Self { zone: zone.trim().parse()?, servers: servers? })
    }
}

impl fmt::Display for Stub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers: Vec<_> = self.servers.iter().map(ToString::to_string).collect();
        write!(f, "{}={}", self.zone, servers.join(","))
    }
}

/// A record in zone file syntax (RFC 1035 §5.1): `NAME [TTL] TYPE DATA`. The name is absolute, with
/// or without the trailing dot.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StaticRecord {
    text: String,
    record: Record,
}

impl StaticRecord {
    /// The record.
    pub fn record(&self) -> &Record {
        &self.record
    }
}

impl PartialEq for StaticRecord {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for StaticRecord {}

/// Default TTL of a static record, in seconds.
const RECORD_TTL: u32 = 60;

impl FromStr for StaticRecord {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Reject directives: `$INCLUDE` would make the parser read files.
        if text.starts_with(['$', ' ', '\t']) || text.contains(['\n', '\r']) {
            return Err("a record is one line: NAME [TTL] TYPE DATA".into());
        }
        let zone = format!("$TTL {RECORD_TTL}\n{text}\n");
        let (_, sets) = Parser::new(zone, None, Some(Name::root()))
            .parse()
            .map_err(|error| format!("invalid record: {error}"))?;
        let mut records = sets.values().flat_map(|set| set.records_without_rrsigs());
        match (records.next(), records.next()) {
            (Some(record), None) => Ok(Self { text: text.into(), record: record.clone() }),
            _ => Err("a record is NAME [TTL] TYPE DATA".into()),
        }
    }
}

impl fmt::Display for StaticRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

as_text!(DomainName, Upstream, Stub, StaticRecord);

pub(crate) const SCHEMA: Section = Section {
    name: "dns",
    doc: "The node-local DNS server for pods. It answers cluster names from the cluster state and \
          forwards other queries to upstream resolvers. See [dns.md](dns.md).",
    fields: &[
        Field {
            name: "enabled",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Run the DNS server. Set to `false` if another server, such as CoreDNS behind \
                  kube-proxy, serves `addresses`.",
        },
        Field {
            name: "domain",
            kind: Kind::Text { form: "a domain like cluster.local", check: parses::<DomainName> },
            default: Omitted::Fixed,
            doc: "The cluster domain. Must be the same on all nodes and match the search path of \
                  pods.",
        },
        Field {
            name: "addresses",
            kind: Kind::List {
                form: "IP addresses",
                check: parses::<IpAddr>,
                count_min: 1,
                count_max: 2,
            },
            default: Omitted::Fixed,
            doc: "Addresses that pods send queries to, at most one per IP family. Each node \
                  answers on them locally. They must be outside the pod ranges. If the Service \
                  `kube-system/kube-dns` exists, the server uses its ClusterIPs.",
        },
        Field {
            name: "ttl_s",
            kind: Kind::Whole { min: 0, max: 3600, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "TTL of cluster records and of negative responses for cluster names. The server \
                  does not cache these, so its responses always reflect the current state.",
        },
        Field {
            name: "pods",
            kind: Kind::Choice(&["disabled", "insecure", "verified"]),
            default: Omitted::Fixed,
            doc: "Which names of the form `10-244-1-7.NAMESPACE.pod.DOMAIN` resolve: none \
                  (`disabled`), any address in an existing namespace (`insecure`), or only \
                  addresses of existing pods (`verified`).",
        },
        Field {
            name: "autopath",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Prefetch the external names in the querying pod's search path concurrently. \
                  Responses are never altered, but upstream resolvers get names that the pod may \
                  never query.",
        },
        Field {
            name: "upstreams",
            kind: Kind::List {
                form: "addresses, with or without a port",
                check: parses::<Upstream>,
                count_min: 0,
                count_max: 15,
            },
            default: Omitted::Fixed,
            doc: "Upstream resolvers for all other names. Healthy resolvers are tried in this \
                  order. If empty, the resolvers in `resolv_conf` are used.",
        },
        Field {
            name: "resolv_conf",
            kind: PATH,
            default: Omitted::Fixed,
            doc: "File with the node's resolvers and search domains, reloaded when it changes. \
                  With systemd-resolved, `/run/systemd/resolve/resolv.conf` lists the real \
                  resolvers.",
        },
        Field {
            name: "stubs",
            kind: Kind::List {
                form: "ZONE=SERVER[,SERVER...]",
                check: parses::<Stub>,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "Zones to forward to specific resolvers, such as `corp.example=10.0.0.53`. The \
                  longest matching zone is used.",
        },
        Field {
            name: "zones",
            kind: Kind::List {
                form: "domains",
                check: parses::<DomainName>,
                count_min: 0,
                count_max: 64,
            },
            default: Omitted::Fixed,
            doc: "Zones for which this server is authoritative. Names in them that are not in \
                  `records` get NXDOMAIN.",
        },
        Field {
            name: "records",
            kind: Kind::List {
                form: "NAME [TTL] TYPE DATA",
                check: parses::<StaticRecord>,
                count_min: 0,
                count_max: 10_000,
            },
            default: Omitted::Fixed,
            doc: "Static records in zone file syntax, such as `db.lab.example A 192.0.2.7`. The \
                  default TTL is 60 seconds. A first label of `*` is a wildcard for names that do \
                  not otherwise exist.",
        },
        Field {
            name: "cache_entries",
            kind: Kind::Whole { min: 0, max: 1_000_000, unit: "responses" },
            default: Omitted::Fixed,
            doc: "Maximum number of cached upstream responses. A response counts once for every \
                  started kilobyte, and uses at most 1.5 kB per count. The client with the most \
                  entries loses its least recently used one first. Cluster names are not cached.",
        },
        Field {
            name: "serve_stale_s",
            kind: Kind::Whole { min: 0, max: 86_400, unit: "seconds" },
            default: Omitted::Fixed,
            doc: "How long an expired response may be served while no upstream resolver responds \
                  (RFC 8767).",
        },
    ],
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stubs_and_records() {
        let stub: Stub = "Corp.Example. = 10.0.0.53, [fd00::53]:5353".parse().unwrap();
        assert_eq!(stub.to_string(), "corp.example=10.0.0.53,[fd00::53]:5353");
        assert_eq!(stub.to_string().parse::<Stub>().unwrap(), stub);
        let record: StaticRecord = "db.lab.example. 30 A 192.0.2.7".parse().unwrap();
        assert_eq!(record.record().ttl, 30);
        assert_eq!(record.record().name.to_ascii(), "db.lab.example.");
        for text in [
            "db.lab.example A 192.0.2.7",
            "lab.example. MX 10 mail.lab.example.",
            "_x._tcp.lab.example. SRV 0 5 5060 sip.lab.example.",
            "*.lab.example. CNAME www.lab.example.",
            "t.lab.example. TXT \"a b\" c",
            "x.lab.example. AAAA fd00::1",
        ] {
            let record: StaticRecord = text.parse().unwrap_or_else(|why| panic!("{text}: {why}"));
            assert!(record.record().name.is_fqdn(), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_values() {
        for text in ["", "a", "=10.0.0.1", "a=", "a=b", "a=10.0.0.1:0", "a b=10.0.0.1"] {
            assert!(text.parse::<Stub>().is_err(), "{text}");
        }
        for text in ["", "db", "db A", "db A x", "$INCLUDE /etc/passwd", "a A 1.2.3.4\nb A 1.2.3.4"]
        {
            assert!(text.parse::<StaticRecord>().is_err(), "{text}");
        }
        for text in ["", ".", "a..b", "a b", &"a".repeat(64)] {
            assert!(text.parse::<DomainName>().is_err(), "{text}");
        }
        for text in ["0.0.0.0", "224.0.0.1", "10.0.0.1:0", "dns.example"] {
            assert!(text.parse::<Upstream>().is_err(), "{text}");
        }
    }
}
