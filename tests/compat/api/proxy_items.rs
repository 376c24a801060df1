//! Fields, variants and signatures in `proxy`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod proxy;
    check_parsers(&[u8]) -> ();
}
api! { proxy::Port; struct {number: u16, is_udp: bool}
    protocol(This) -> objects::cluster::Protocol;
}
api! { proxy::Table; struct {serves_nginx: bool; ..}
    expiries(&This) -> _;
    expired(&This, jiff::Timestamp) -> Vec<String>;
    host_names(&This) -> _;
    route_count(&This) -> usize;
}
api! { mod proxy::explain;
    explain(&Compiled, &UrlQuery) -> Result<proxy::explain::Explanation, String>;
}
api! { proxy::explain::Explanation; struct {verdict: proxy::explain::Verdict, status: Option<u16>,
    location: Option<String>, reason: Option<String>, listener: Option<String>, rule:
    Option<String>, route: Option<String>, service: Option<String>, path: Option<String>, endpoints:
    Vec<String>, notes: Vec<String>} }
api! { UrlQuery; struct {url: String, headers: Vec<String>, from: Option<IpAddr>, method:
    Option<String>, gateway: Option<String>} }
api! { proxy::explain::Verdict; enum {Forward {}, Redirect {}, Reject {}} }
api! { Live; struct {compiled: _, generation: tokio::sync::watch::Sender<u64>; ..} }
api! { Publisher; struct {compiler: Compiler, live: Arc<Live>; ..}
    publish(&mut This, &mut proxy::translate::Objects) -> ();
    log(&mut This, _) -> ();
}
api! { proxy::report::Finding; struct {annotation: String, status: Support, reason: String, blocks:
    bool} }
api! { IngressReport; struct {name: String, class: String, annotations: Vec<proxy::report::Finding>,
    errors: Vec<String>, warnings: Vec<String>} }
api! { ObjectReport; struct {kind: String, name: String, status: proxy::translate::gateway::Status}
    }
api! { proxy::report::Report; struct {ingresses: Vec<IngressReport>, routes: Vec<RouteReport>,
    configmap: Vec<proxy::report::Finding>, gateway_api: Vec<ObjectReport>, skipped: Vec<Skipped>,
    errors: Vec<String>, warnings: Vec<String>}
    new(&Compiled) -> This;
    has_rejections(&This) -> bool;
}
api! { RouteReport; struct {host: String, path: String, kind: String, route: String, service:
    String, endpoints: Vec<String>, ejected: Vec<SocketAddr>, canary: Option<String>, tls: bool,
    error: Option<String>, gateway: Option<RuleReport>} }
api! { RuleReport; struct {listener: String, port: u16, rule: String, conditions: Vec<String>,
    weight: (u32, u32)} }
api! { Skipped; struct {name: String, class: String} }
api! { Support; enum {Supported {}, WithoutEffect {}, Rejected {}} }
api! { Acceptor;
    accept(&This, tokio::net::TcpListener, bool) => anyhow::Result<_>;
    serve_gateways(&This) => anyhow::Result<_>;
}
api! { Proxy;
    start(proxy::server::Settings, Arc<Live>) -> anyhow::Result<This>;
    stats(&This) -> Vec<Arc<proxy::server::stats::Stats>>;
    acceptor(&This) -> &Acceptor;
    start_draining(&This) -> ();
    close_gateway_ports(&This) -> ();
    is_drained(&This) -> bool;
    stop(This) => ();
}
api! { proxy::server::Settings; struct {threads: usize, proxy_protocol: Vec<IpNetwork>,
    has_access_log: bool, resolver: dns::lookup::Resolver} }
api! { mod proxy::server::stats;
    DURATION_BOUNDS_MS = [u32; 11];
    FAILURES = [&str; 13];
}
api! { proxy::server::stats::Stats; struct {opened: _, closed: _, unrouted: [_; 5], durations: [_;
    12], duration_sum_us: _, failures: [_; 13]} }
api! { mod proxy::sockets;
    PORTS_MAX = usize;
}
api! { trait Binder;
    open(&mut This, proxy::Port) -> std::io::Result<Vec<std::os::fd::OwnedFd>>;
    close(&mut This, proxy::Port) -> std::io::Result<()>;
}
api! { mod proxy::translate;
    NO_ENDPOINT = &str;
    USUAL_NAME = (&str, &str);
}
api! { Binding; enum {Offline {}, Node {http: Option<u16>, https: Option<u16>}, Services {}} }
api! { Compiled; struct {table: proxy::Table, outcomes: Outcomes, config_map:
    Arc<[proxy::report::Finding]>, errors: Vec<String>, warnings: Vec<String>; ..}
    served(&This) -> _;
    responses(&This) -> _;
    foreign(&This) -> _;
    complaints(&This) -> _;
}
api! { Compiler;
    new(proxy::translate::Options) -> This;
    notice(&mut This, &Delta) -> bool;
    compile(&mut This, &mut proxy::translate::Objects) -> Compiled;
}
api! { proxy::translate::Exposure; struct {addresses: Vec<String>, targets: BTreeMap<proxy::Port,
    proxy::translate::Target>} }
same! { proxy::translate::Finding, proxy::report::Finding }
api! { GatewayObjects; struct {exposures: BTreeMap<ObjectName, proxy::translate::Exposure>; ..}
    get(&This, &objects::cluster::gateway::Key) -> Option<&Arc<objects::cluster::gateway::Object>>;
    set(&mut This, objects::cluster::gateway::Key, Option<Arc<objects::cluster::gateway::Object>>)
        -> bool;
    lacks_ports(&This) -> bool;
}
api! { Ingresses;
    get(&This, &ObjectName) -> Option<&Arc<objects::cluster::parse::ingress::Ingress>>;
    set(&mut This, ObjectName, Option<Arc<objects::cluster::parse::ingress::Ingress>>) -> bool;
}
api! { proxy::translate::Objects; struct {state: ClusterState, ingresses: Ingresses, gateways:
    GatewayObjects, classes: BTreeMap<Arc<str>, IngressClass>, config_maps: BTreeMap<ObjectName,
    Option<Arc<ConfigMap>>>, errors: Vec<String>, warnings: Vec<String>} }
api! { proxy::translate::Options; struct {is_cluster: bool, namespaces: Vec<String>, serves_nginx:
    bool, nginx_controllers: Vec<String>, nginx_classes: Vec<String>, allows_snippets: bool,
    compresses: bool, config_map: Option<ObjectName>, default_certificate: Option<ObjectName>,
    default_backend: Option<ObjectName>, trusted: Vec<IpNetwork>, binding: Binding} }
api! { Served<'static>; struct {warnings: Vec<&str>; ..}
    ingress(&This) -> &objects::cluster::parse::ingress::Ingress;
    is_nginx(&This) -> bool;
    complaints(&This) -> Vec<(&str, String)>;
}
same! { proxy::translate::Support, Support }
api! { proxy::translate::Target; struct {number: u16, is_ready: bool} }
api! { mod proxy::translate::gateway;
    CLASS = &str;
    CONTROLLER = &str;
}
api! { Condition; struct {kind: std::borrow::Cow<str>, status: bool, reason: std::borrow::Cow<str>,
    message: String} }
api! { ListenerStatus; struct {name: String, attached_routes: usize, supported_kinds:
    Vec<std::borrow::Cow<str>>, conditions: Vec<Condition>} }
api! { proxy::translate::gateway::Outcome; struct {object: Arc<objects::cluster::gateway::Object>,
    status: proxy::translate::gateway::Status, ports: BTreeSet<proxy::Port>; ..} }
api! { Outcomes;
    get(&This, &objects::cluster::gateway::Key) -> Option<&Arc<proxy::translate::gateway::Outcome>>;
    iter(&This) -> _;
}
api! { ParentStatus; struct {kind: Arc<str>, namespace: Option<Arc<str>>, name: Arc<str>, section:
    Option<Arc<str>>, port: Option<u16>, conditions: Vec<Condition>} }
api! { proxy::translate::gateway::Status; struct {conditions: Vec<Condition>, listeners:
    Vec<ListenerStatus>, parents: Vec<ParentStatus>, addresses: Vec<String>, attached_listener_sets:
    usize, warnings: Vec<String>, skipped: Option<String>}
    faults(&This) -> Vec<String>;
}
