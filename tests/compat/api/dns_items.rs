//! Fields, variants and signatures in `dns`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod dns;
    PORT = u16;
    answer_alone(&NodeConfig, &ClusterState, (&str, &str), Option<&str>) -> Result<DnsAnswer,
        String>;
    client(&dns::resolver::Resolver, &str) -> Result<IpAddr, String>;
    question(&str, &str) -> Result<Request, String>;
    resolver(&DnsConfig, &[IpNetwork], u64) -> dns::resolver::Resolver;
    search_domains(&NodeConfig, &str) -> Vec<String>;
}
api! { dns::Dns;
    start(&DnsConfig, &Arc<dns::resolver::Resolver>, u16, &tokio::sync::watch::Receiver<bool>) ->
        This;
    adopt(&mut This, ReservedSockets) -> ();
    listen(&mut This, &[IpAddr]) -> std::io::Result<()>;
    listen_also(&mut This, &[IpAddr], Option<u16>) -> std::io::Result<()>;
    stopped(This) => ();
}
api! { ReservedSockets;
    bind(&[IpAddr], u16) -> std::io::Result<This>;
}
api! { mod dns::answer;
    server_name(&_) -> _;
    soa(&_, u32) -> _;
}
api! { dns::answer::Answer; struct {rcode: _, authoritative: bool, answers: Vec<_>, authorities:
    Vec<_>, additionals: Vec<_>}
    records(Vec<_>) -> This;
    negative(_, _) -> This;
    failure(_) -> This;
    exists(&This) -> bool;
}
api! { Cache;
    new(usize, Duration) -> This;
    get(&mut This, &dns::cache::Key, Instant) -> dns::cache::Hit;
    put(&mut This, dns::cache::Key, &dns::answer::Answer, Instant) -> ();
    len(&This) -> usize;
    is_empty(&This) -> bool;
}
api! { dns::cache::Hit; enum {Fresh {answer: dns::answer::Answer, renew: bool}, Stale {0:
    dns::answer::Answer}, Miss {}} }
api! { dns::cache::Key; struct {name: _, kind: _, dnssec: (bool, bool)} }
api! { ClusterZones;
    new(_, u32, PodNames, Vec<IpAddr>, Vec<IpNetwork>) -> This;
    set_ranges(&This, Vec<IpNetwork>) -> ();
    domain(&This) -> &_;
    zones(&This) -> Vec<_>;
    contains(&This, &_) -> bool;
    answer(&This, Option<&dns::directory::Directory>, &_, _) -> dns::cluster::Found;
}
api! { dns::cluster::Found; enum {Answer {0: dns::answer::Answer}, Alias {0: dns::answer::Answer, 1:
    _}, Foreign {}} }
api! { PodNames; enum {Disabled {}, Insecure {}, Verified {}} }
api! { mod dns::directory;
    dashed(IpAddr) -> String;
    protocol_label(objects::cluster::Protocol) -> &str;
    undashed(&str) -> Option<IpAddr>;
}
api! { dns::directory::Directory;
    set_namespace(&mut This, &str, bool) -> ();
    set_service(&mut This, &str, &str, Option<dns::directory::Target>) -> ();
    set_pod(&mut This, &str, &str, Option<dns::directory::Pod>) -> ();
    set_servers(&mut This, Vec<IpAddr>) -> ();
    servers(&This) -> &[IpAddr];
    has_namespace(&This, &str) -> bool;
    service(&This, &str, &str) -> Option<&dns::directory::Target>;
    is_pod(&This, &str, IpAddr) -> bool;
    client(&This, IpAddr) -> Option<&PodName>;
    pod(&This, &str, &str) -> Option<&dns::directory::Pod>;
    names_of(&This, IpAddr) -> &[String];
    size(&This) -> (usize, usize);
}
api! { dns::directory::Endpoint; struct {address: IpAddr, hostname: Option<String>, ports:
    Vec<dns::directory::Port>}
    label(&This) -> String;
}
api! { dns::directory::Pod; struct {addresses: Vec<IpAddr>, host_network: bool} }
api! { dns::directory::Port; struct {name: String, protocol: objects::cluster::Protocol, number:
    u16} }
api! { dns::directory::Target; enum {Cluster {addresses: Vec<IpAddr>, ports:
    Vec<dns::directory::Port>}, Headless {0: Vec<dns::directory::Endpoint>}, External {0: _}} }
api! { dns::lookup::Resolver; struct {name_servers: Vec<SocketAddr>, domain: Option<String>}
    addresses(&This, &str) => Vec<IpAddr>;
}
api! { mod dns::message;
    UDP_MAX = u16;
    parse(&[u8]) -> Result<Request, Unanswerable>;
    respond_tcp(&Request, &dns::answer::Answer) -> Vec<u8>;
    respond_udp(&Request, &dns::answer::Answer) -> Vec<u8>;
}
api! { ClientEdns; struct {payload: u16, dnssec_ok: bool} }
api! { Request; struct {id: u16, name: _, kind: _, recursion_desired: bool, checking_disabled: bool,
    edns: Option<ClientEdns>} }
api! { Unanswerable; enum {Silent {}, Refused {0: _, 1: Vec<u8>}} }
api! { mod dns::names;
    directory(&ClusterState) -> dns::directory::Directory;
    update(&mut dns::directory::Directory, &ClusterState, &Delta) -> ();
}
api! { mod dns::place;
    SERVICE = (&str, &str);
    addresses(&DnsConfig, &ClusterState) -> Vec<IpAddr>;
    chosen(&[IpAddr], &[IpAddr]) -> Vec<IpAddr>;
    is_in(&BTreeSet<ObjectName>) -> bool;
    keeps(&ObjectName) -> bool;
    of_service(&ClusterState) -> Vec<IpAddr>;
}
api! { StaticZones;
    new(Vec<_>, Vec<_>, u32) -> This;
    zones(&This) -> &[_];
    answer(&This, &_, _) -> dns::cluster::Found;
}
api! { Clients; struct {ranges: Vec<IpNetwork>, hosts: _} }
api! { DnsAnswer; struct {rcode: String, authoritative: bool, part: Part, answer: Vec<DnsRecord>,
    authority: Vec<DnsRecord>, additional: Vec<DnsRecord>}
    new(&dns::answer::Answer, Part) -> This;
}
api! { DnsRecord; struct {name: String, ttl: u32, kind: String, data: String} }
api! { DnsStatus; struct {domain: String, addresses: Vec<IpAddr>, synced: bool, services: usize,
    pods: usize, cached: usize, upstreams: Vec<UpstreamStatus>, responses: Vec<ResponseCount>,
    latency: Vec<u64>, latency_sum_us: u64, totals: Vec<(String, u64)>}
    of(&dns::resolver::Resolver, &DnsConfig, &[IpAddr]) -> This;
}
api! { ResponseCount; struct {zone: String, part: String, rcode: String, count: u64} }
api! { UpstreamStatus; struct {zone: String, address: SocketAddr, healthy: bool, looping: bool} }
api! { dns::resolver::Resolver;
    set_unready(&This, BTreeSet<IpAddr>) -> ();
    answer_for_docker(&Arc<This>, &Request, IpAddr) => Option<dns::answer::Answer>;
    with_recorder(This, fn(IpAddr, &Response) -> bool) -> This;
    response(&This, &Request, &dns::answer::Answer, Part) -> Response;
    new(dns::resolver::Settings, u64) -> This;
    set_ranges(&This, Vec<IpNetwork>) -> ();
    restrict_recursion(&This, Clients) -> ();
    is_waiting(&This) -> bool;
    update(&This, fn(&mut dns::directory::Directory) -> ()) -> ();
    set_upstreams(&This, Vec<(_, Vec<SocketAddr>)>, Vec<_>) -> ();
    upstreams(&This) -> Vec<ServerStatus>;
    stats(&This) -> &dns::stats::Stats;
    cached(&This) -> usize;
    known(&This) -> Option<(usize, usize)>;
    address_of(&This, &str) -> Option<IpAddr>;
    answer_now(&Arc<This>, &Request, IpAddr) -> Option<(dns::answer::Answer, Part)>;
    answer(&Arc<This>, &Request, IpAddr) => (dns::answer::Answer, Part);
    finish(&This, &Request, IpAddr, &dns::answer::Answer, Part, Duration) -> ();
    answer_alone(&This, &Request, IpAddr) -> (dns::answer::Answer, Part);
    look_for_loops(&This) => Vec<(SocketAddr, bool)>;
}
api! { Response<'static>;
    record(&This, IpAddr) -> bool;
    name(&This) -> String;
    addresses(&This) -> _;
    is_local(&This) -> bool;
}
api! { dns::resolver::Settings; struct {cluster: ClusterZones, statics: StaticZones, stubs: Vec<_>,
    autopath: bool, cache_entries: usize, serve_stale: Duration} }
api! { mod dns::stats;
    LATENCY_BOUNDS_US = [u64; 8];
    code_name(_) -> String;
    count(&_) -> ();
}
api! { CountedZone; struct {name: String, part: Part} }
api! { LogLine; enum {Query {0: QueryLine}, Missed {missed: u64}} }
api! { Part; enum {Cluster {}, Static {}, Forward {}, None {}}
    name(This) -> &str;
}
api! { QueryLine; struct {time: jiff::Timestamp, client: IpAddr, pod: Option<String>, name: String,
    kind: String, rcode: String, answers: usize, part: Part, took_us: u64} }
api! { dns::stats::Stats; struct {cache_hits: _, cache_misses: _, stale: _, prefetches: _,
    forward_failures: _, overload: _, autopath: _, ignored: _, unsent: _; ..}
    new(Vec<CountedZone>) -> This;
    responded(&This, Option<usize>, _, Duration) -> ();
    is_watched(&This) -> bool;
    log(&This, QueryLine) -> ();
    watch(&This) -> tokio::sync::broadcast::Receiver<QueryLine>;
    totals(&This) -> dns::stats::Totals;
}
api! { dns::stats::Totals; struct {responses: Vec<(CountedZone, String, u64)>, latency: Vec<u64>,
    latency_sum_us: u64, others: Vec<(&str, u64)>} }
api! { ResolvConf; struct {servers: Vec<SocketAddr>, search: Vec<_>}
    parse(&str) -> This;
}
api! { ServerStatus; struct {zone: _, address: SocketAddr, healthy: bool, looping: bool} }
api! { Upstreams;
    set(&mut This, Vec<(_, Vec<SocketAddr>)>) -> ();
    choose(&This, &_, Instant) -> Vec<SocketAddr>;
    answered(&mut This, SocketAddr) -> ();
    failed(&mut This, SocketAddr, Instant) -> ();
    set_looping(&mut This, SocketAddr, bool, Instant) -> bool;
    addresses(&This) -> Vec<SocketAddr>;
    status(&This, Instant) -> Vec<ServerStatus>;
}
