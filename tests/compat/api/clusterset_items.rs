//! Fields, variants and signatures in `clusterset`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod clusterset;
    fuzz(&[u8]) -> ();
}
api! { mod clusterset::catalog;
    EXPORTS_MAX = usize;
    SHARDS = u8;
}
api! { Catalog;
    digests(&This) -> Vec<u64>;
    rejected(&This) -> usize;
    exports(&This) -> usize;
    exported(&This) -> _;
}
api! { Export; struct {id: ObjectName, is_headless: bool, ports: Vec<clusterset::catalog::Port>; ..}
    of(&ClusterState, &ServiceExport) -> Result<This, Invalid>;
}
api! { Invalid; enum {NoService {}, InvalidServiceType {}, TooLarge {}}
    describe(This) -> &str;
}
api! { clusterset::catalog::Key; enum {Export {0: ObjectName}, Endpoint {0: ObjectName, 1: IpAddr},
    Namespace {0: Arc<str>}, Pod {0: ObjectName}} }
api! { clusterset::catalog::Port; struct {protocol: objects::cluster::Protocol, number: u16; ..} }
api! { Published; struct {omitted: usize, ready_endpoints: usize; ..}
    of(&ClusterState, std::iter::Empty<&ServiceExport>, &[IpNetwork]) -> This;
}
api! { mod clusterset::gateway;
    MAC = vswitch::mac::Mac;
    open(&Arc<Shared>, SocketAddr, PortIx, usize) -> std::io::Result<vswitch::engine::Port>;
}
api! { clusterset::gateway::Agent;
    new(Arc<Shared>, Instant) -> This;
    run(This, tokio::sync::mpsc::Receiver<clusterset::gateway::Command>,
        tokio::sync::mpsc::Sender<Vec<(LinkId, clusterset::gateway::Event)>>) => ();
}
api! { clusterset::gateway::Command; enum {Configure {0: Vec<clusterset::gateway::Config>}, Refuse
    {0: LinkId, 1: Offer, 2: SocketAddr, 3: String}, Ask {0: LinkId, 1:
    clusterset::gateway::Question}, Answer {0: LinkId, 1: clusterset::gateway::Verdict}} }
api! { clusterset::gateway::Config; struct {link: clusterset::link::Link, slot: u8, endpoints:
    Endpoints, reach: u16, reaches_all: bool, published: Option<Arc<Published>>, stored:
    Option<Vec<u64>>} }
api! { clusterset::gateway::DropReason; enum {UnknownLink {}, Unauthentic {}, Malformed {},
    OutsideRanges {}, Forbidden {}, Full {}, Unsent {}}
    ALL = [(This, &str); 7];
}
api! { clusterset::gateway::Event; enum {State {0: clusterset::gateway::LinkState, 1:
    Option<Endpoints>}, Offer {0: Offer, 1: SocketAddr}, Shard {0: u8, 1: String}, Question {0:
    clusterset::gateway::Question}, Verdict {0: clusterset::gateway::Verdict}} }
api! { clusterset::gateway::LinkState; struct {via: Option<SocketAddr>, mtu: Option<u16>, refusal:
    Option<String>} }
api! { clusterset::gateway::Question; struct {id: u64, from: IpAddr, to: IpAddr, protocol:
    objects::cluster::Protocol, port: u16} }
api! { Shared;
    dropped(&This, clusterset::gateway::DropReason) -> u64;
}
api! { clusterset::gateway::Verdict; struct {id: u64, is_allowed: bool, reason: String} }
api! { Import; struct {service: Export, clusters: Vec<Arc<str>>, conflict: Option<&str>, slices:
    Vec<(Arc<str>, Arc<EndpointSlice>)>}
    derived_id(&This) -> ObjectName;
    addresses(&This, &ClusterState) -> &[IpAddr];
    has_address(&This) -> bool;
    describe_conflict(&This) -> Option<String>;
    service_object(&This) -> Option<serde_json::Value>;
    import_object(&This, &str, &[IpAddr]) -> serde_json::Value;
    status(&This, &[IpAddr]) -> serde_json::Value;
    slice_objects(&This) -> _;
}
api! { Imports;
    all(&This) -> &BTreeMap<ObjectName, Arc<Import>>;
    update(&mut This, &Sources, &BTreeSet<(Arc<str>, clusterset::catalog::Key)>,
        BTreeSet<ObjectName>) -> Vec<objects::cluster::Change>;
    restore(&This, &ClusterState, &BTreeSet<ObjectName>) -> Vec<objects::cluster::Change>;
}
api! { Remote<'static>; struct {catalog: &Catalog, is_reachable: bool} }
api! { Sources<'static>; struct {name: Option<&str>, state: &ClusterState, exports:
    &BTreeMap<ObjectName, ServiceExport>, families: &[IpFamily], remotes: BTreeMap<&str, Remote>} }
api! { mod clusterset::kubernetes;
    OWNER = (&str, &str);
    covers(&serde_json::Value, &serde_json::Value) -> bool;
    export_status(Result<Option<&Import>, Invalid>) -> serde_json::Value;
    paths(&str) -> Vec<String>;
    status_patch(serde_json::Value, &serde_json::Value, &str) -> Option<serde_json::Value>;
}
api! { mod clusterset::link;
    GATEWAYS_MAX = usize;
    INVITATION_LIFE_S = u64;
    LINKS_MAX = usize;
}
api! { clusterset::link::Gateway; struct {node: String, endpoint: Option<SocketAddr>} }
api! { Invitation;
    id(&This) -> LinkId;
}
api! { clusterset::link::Link; struct {id: LinkId, own: Side, peer: Option<clusterset::link::Peer>;
    ..}
    invite(Side, Endpoints, u64) -> Result<(This, Invitation), String>;
    accept(Side, &Invitation, &Taken, u64) -> Result<This, String>;
    enrol(&This, &Offer, &Taken, u64) -> Result<This, String>;
    has_expired(&This, u64) -> bool;
    is_unconfirmed(&This) -> bool;
    confirm(&mut This, &Endpoints) -> ();
    ranges(&This) -> Ranges;
    local_ranges(&This) -> _;
    title(&This) -> String;
}
api! { clusterset::link::Peer; struct {name: String, ranges: Vec<Mapping>, endpoints: Endpoints; ..}
    }
api! { Removed; struct {own_name: String; ..}
    of(&clusterset::link::Link, u64) -> This;
    ranges(&This, u64) -> &[IpNetwork];
}
api! { Side; struct {name: String, ranges: Vec<IpNetwork>, gateways: Vec<clusterset::link::Gateway>,
    alias_pools: Vec<IpNetwork>} }
api! { Taken; struct {names: Vec<String>, prefixes: Vec<IpNetwork>} }
api! { mod clusterset::ranges;
    RANGES_MAX = usize;
    check(&[IpNetwork]) -> Result<(), String>;
    overlaps(IpNetwork, IpNetwork) -> bool;
}
api! { Mapping; struct {remote: IpNetwork, local: IpNetwork} }
api! { Ranges; struct {own: Vec<IpNetwork>, theirs: Vec<Mapping>}
    is_own(&This, IpAddr) -> bool;
    to_local(&This, IpAddr) -> Option<IpAddr>;
    to_remote(&This, IpAddr) -> Option<IpAddr>;
}
api! { mod clusterset::table;
    BYTES_MAX = usize;
    is_of_link(&overlay::entries::Key) -> bool;
}
api! { Changes; struct {links: bool, items: BTreeSet<(Arc<str>, clusterset::catalog::Key)>} }
api! { clusterset::table::Table;
    entries(&This) -> &Entries;
    records(&This) -> _;
    links(&This) -> &BTreeMap<LinkId, clusterset::link::Link>;
    removed(&This) -> Vec<(LinkId, &Removed)>;
    catalog(&This, LinkId) -> Option<&Catalog>;
    take_changes(&mut This) -> Changes;
    touch(&mut This, LinkId) -> ();
    merge(&mut This, std::iter::Empty<&Arc<Entry>>) -> ();
    link_entry(&This, LinkId, Option<&clusterset::link::Link>, Writer) -> Arc<Entry>;
    removal_entry(&This, LinkId, &Removed, Writer) -> Arc<Entry>;
    set_shard(&mut This, LinkId, u8, String, Writer) -> bool;
    collect_garbage(&mut This, usize, Writer) -> ();
}
api! { Writer; struct {node: NodeId, now_ms: u64} }
