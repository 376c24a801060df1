//! Fields, variants and signatures in `vswitch`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { vswitch::config::Config; struct {workers: u16, ports_max: u16, buffers: u16,
    icmp_errors_per_s: u32, flows_max: u32} }
api! { mod vswitch::connections;
    adopt(&Tables, &FlowTable, Vec<Tuple>, Instant) -> ();
    take_up(&Tables, &FlowTable, Vec<Tuple>, Instant) -> ();
}
api! { Counter;
    add(&This, u64) -> ();
    get(&This) -> u64;
}
api! { vswitch::counters::Counters;
    new(usize, usize) -> This;
    add_writer(&mut This) -> Arc<_>;
    worker(&This, usize) -> Arc<_>;
    sum(&This) -> vswitch::counters::Totals;
    port(&This, PortIx) -> PortTotals;
}
api! { PortCounters; struct {received: Counter, received_bytes: Counter, delivered: Counter,
    delivered_bytes: Counter, dropped: Counter} }
api! { PortTotals; struct {received: u64, received_bytes: u64, delivered: u64, delivered_bytes: u64,
    dropped: u64} }
api! { vswitch::counters::Totals; struct {received: u64, originated: u64, delivered: u64, answered:
    u64, received_bytes: u64, delivered_bytes: u64, dropped: [u64; 47]}
    dropped(&This, Reason) -> u64;
    dropped_total(&This) -> u64;
    queued(&This) -> i128;
}
api! { WorkerCounters; struct {received: Counter, originated: Counter, delivered: Counter, answered:
    Counter, received_bytes: Counter, delivered_bytes: Counter; ..}
    new(usize) -> This;
    count_drop(&This, Reason, u64) -> ();
    dropped(&This, Reason) -> u64;
    port(&This, PortIx) -> Option<&PortCounters>;
}
api! { mod vswitch::device::shape;
    RATE_MAX_BPS = u64;
    RATE_MIN_BPS = u64;
}
api! { vswitch::device::shape::Limits; struct {to_pod: Option<Rate>, from_pod: Option<Rate>}
    is_none(&This) -> bool;
}
api! { Rate; struct {rate_bps: u64, burst_bits: u64} }
api! { Shaper;
    new(vswitch::device::shape::Limits) -> std::io::Result<This>;
    set(&This, vswitch::device::shape::Limits) -> std::io::Result<()>;
    limits(&This) -> vswitch::device::shape::Limits;
    release(&This) -> std::io::Result<()>;
    source(&This, Box<_>, Box<_>) -> std::io::Result<_>;
    sink(&This, PortIx, Box<_>) -> _;
}
api! { Offloads; struct {checksum: bool, tcp: bool, udp: bool} }
api! { Tap;
    open(&str) -> Result<This, TapError>;
    name(&This) -> &str;
    offloads(&This) -> Offloads;
    gso_refused(&This) -> u64;
    gso_fallbacks(&This) -> Vec<GsoFallback>;
    chains_refused(&This, GsoKind) -> u64;
    chain_fallbacks(&This) -> Vec<GsoFallback>;
    source(&This, PortIx) -> _;
    sink(&This, PortIx, LongFrames) -> _;
    write(&This, &[u8]) -> std::io::Result<()>;
    release_to(This, u32) -> std::io::Result<()>;
    delete(This) -> std::io::Result<()>;
}
api! { TapError; enum {Name {0: String}, OpenDevice {0: std::io::Error}, Attach {name: String,
    source: std::io::Error}, Set {what: &str, name: String, source: std::io::Error}; _} }
api! { mod vswitch::device::veth;
    RECEIVE_BUFFER = usize;
}
api! { Veth;
    read_packets(&This, &mut PacketBuffers, fn(Result<&[u8], Reason>) -> ()) ->
        std::io::Result<bool>;
    write(&This, &[u8]) -> std::io::Result<()>;
    index(&This) -> u32;
    open(&str) -> Result<This, VethError>;
    name(&This) -> &str;
    gso_refused(&This) -> u64;
    gso_fallbacks(&This) -> Vec<GsoFallback>;
    take_drops(&This) -> std::io::Result<u64>;
    receive_buffer(&This) -> std::io::Result<usize>;
    grow_receive_buffer(&This) -> std::io::Result<()>;
    source(&This, PortIx) -> _;
    sink(&This, PortIx) -> _;
}
api! { VethError; enum {NotFound {0: String}, OpenSocket {0: std::io::Error}, Set {what: &str, name:
    String, source: std::io::Error}; _} }
api! { mod vswitch::dhcp;
    answer(&Tables, &PortEntry, &vswitch::wire::Ip, &mut Frame) -> vswitch::verdict::Verdict;
    is_question(&PortEntry, &vswitch::wire::Ip) -> bool;
}
api! { mod vswitch::engine;
    ANSWER_TIMEOUT = Duration;
}
api! { Engine;
    start(&vswitch::config::Config, Arc<Tables>) -> Result<This, EngineError>;
    workers(&This) -> usize;
    add_port(&This, PortIx, vswitch::engine::Port) -> Result<(), EngineError>;
    remove_port(&This, PortIx) -> Result<(), EngineError>;
    set_tunnel(&This, Option<TunnelPort>) -> Result<(), EngineError>;
    publish(&This, Arc<Tables>) -> ();
    tables(&This) -> Arc<Tables>;
    counters(&This) -> &vswitch::counters::Counters;
    prober_counters(&This) -> Arc<_>;
    flows(&This) -> &Arc<FlowTable>;
    health(&This) -> Vec<WorkerHealth>;
    take_lost_sources(&This) -> Vec<LostSource>;
    stop(This) -> Result<(), EngineError>;
}
api! { EngineError; enum {StartWorker {worker: usize, source: std::io::Error}, WrongCount {given:
    usize, workers: usize}, TooManyPorts {port: u16, ports_max: u16}, Poll {worker: usize, source:
    std::io::Error}, WorkerEnded {worker: usize}, WorkerStuck {worker: usize}; _} }
api! { LostSource; struct {port: Option<PortIx>, error: String} }
api! { vswitch::engine::Port; struct {source: Box<_>, sinks: Vec<Box<_>>} }
api! { TunnelPort; struct {sources: Vec<Box<_>>, uplinks: Vec<Box<_>>} }
api! { WorkerHealth; struct {last_breath: Duration, ended: Option<String>, slice_refused:
    Option<String>} }
api! { mod vswitch::explain;
    explain(&Tables, &vswitch::explain::Question) -> vswitch::explain::Explanation;
}
api! { vswitch::explain::Explanation; struct {class: vswitch::service::Class, outcome:
    vswitch::explain::Outcome, service: Option<String>, choice: Option<(FrontendKind,
    vswitch::service::TrafficPolicy)>, endpoints: Vec<(IpAddr, u16)>, masquerade: bool, drop:
    Option<Reason>, reason: String} }
api! { vswitch::explain::Outcome; enum {Forward {}, Reject {}, Drop {}}
    as_str(This) -> &str;
}
api! { vswitch::explain::Question; struct {from: IpAddr, to: IpAddr, port: u16, protocol:
    vswitch::service::Protocol} }
api! { mod vswitch::flows;
    mark(&Frame, &vswitch::wire::Ip) -> u8;
    opens(FlowProtocol, u8) -> bool;
}
api! { Affinity;
    find(&This, u64, IpAddr, Ticks, Ticks) -> Last;
    note(&This, u64, IpAddr, (IpAddr, u16), Ticks) -> ();
    sessions(&This, fn(u64) -> Option<Duration>, Ticks) -> _;
    save(&This, Ticks) -> Vec<SavedAffinity>;
    resume(&This, &[SavedAffinity], Duration, Ticks) -> ();
}
api! { vswitch::flows::Connection; struct {original: Tuple, translated: Tuple, service: u64,
    progress: Progress} }
api! { vswitch::flows::Direction; enum {Original {}, Reply {}} }
api! { FlowProtocol; enum {Tcp {}, Udp {}, Sctp {}, Echo {}, Other {0: u8}}
    service(This) -> Option<vswitch::service::Protocol>;
}
api! { FlowTable;
    connection(&This, &Tuple, Instant) -> Option<vswitch::flows::Connection>;
    adopt_cached(&This, &vswitch::flows::Connection, bool, Instant) -> Option<FlowHandle>;
    update_cached(&This, FlowHandle, Progress, [(u64, u64); 2], Instant) -> ();
    has_cached(&This, FlowHandle) -> bool;
    release_cached(&This, FlowHandle, Instant) -> ();
    end_cached(&This, FlowHandle) -> ();
    insert(&This, &NewFlow, Ticks) -> Result<vswitch::flows::Hit, vswitch::flows::Refused>;
    tidy(&This, Instant) -> ();
    lookups(&This) -> &Lookups;
    set_observer(&This, Arc<_>) -> bool;
    report_translated(&This) -> ();
    save(&This, Instant) -> Vec<SavedFlow>;
    resume(&This, &[SavedFlow], Instant) -> usize;
    adopt(&This, &Tuple, Instant) -> ();
    take_up(&This, &Tuple, Instant) -> ();
    view(&This, Instant, usize, fn(&FlowView) -> bool) -> Vec<FlowView>;
    new(u32, u64, Instant) -> This;
    ticks(&This, Instant) -> Ticks;
    len(&This) -> usize;
    is_empty(&This) -> bool;
    capacity(&This) -> usize;
    affinity(&This) -> &Affinity;
    fragments(&This) -> &Fragments;
    admitted_fragments(&This) -> &Fragments;
    denials(&This) -> &Denials;
    start_meter(&This, fn() -> Meter) -> ();
    meter(&This) -> Option<&Meter>;
    chance(&This, &Tuple, u64) -> u64;
    connections(&This, (IpAddr, u16)) -> u32;
    find(&This, &Tuple, Ticks) -> Option<vswitch::flows::Hit>;
    find_packed(&This, &Packed, Ticks) -> Option<vswitch::flows::Hit>;
    note(&This, &vswitch::flows::Hit, Ticks, u64, u64, u8) -> ();
    set_checked(&This, &vswitch::flows::Hit, u64) -> ();
    set_admitted(&This, &vswitch::flows::Hit, u64) -> ();
    set_denied(&This, &vswitch::flows::Hit, Ticks) -> ();
    remove(&This, &vswitch::flows::Hit) -> ();
}
api! { FlowView; struct {protocol: FlowProtocol, client: (IpAddr, u16), frontend: (IpAddr, u16),
    endpoint: (IpAddr, u16), seen_as: (IpAddr, u16), service: u64, state: &str, age: Duration, idle:
    Duration, expires: Duration, packets_original: u64, bytes_original: u64, packets_reply: u64,
    bytes_reply: u64}
    is_plain(&This) -> bool;
    service_name(&This, &ServiceTable) -> Option<&str>;
}
api! { FragmentKey; struct {source: IpAddr, destination: IpAddr, id: u32} }
api! { Fragments;
    note(&This, FragmentKey, Tuple, Ticks) -> ();
    find(&This, &FragmentKey, Ticks) -> Option<Tuple>;
}
api! { vswitch::flows::Hit; struct {direction: vswitch::flows::Direction, service: u64; ..}
    to(&This) -> Tuple;
    packed(&This) -> &Packed;
    is_established(&This) -> bool;
    is_closing(&This) -> bool;
    is_checked(&This, u64) -> bool;
    is_plain(&This) -> bool;
    is_admitted(&This, u64) -> bool;
    was_admitted(&This) -> bool;
}
api! { Last; enum {Unknown {}, Has {0: (IpAddr, u16)}, Over {}} }
api! { Lookups;
    retain_pods(&This, fn(IpAddr) -> bool) -> ();
    pods(&This) -> Vec<IpAddr>;
    len(&This) -> usize;
    is_empty(&This) -> bool;
    evicted(&This) -> u64;
    save(&This, Ticks) -> Vec<SavedLookup>;
    resume(&This, &[SavedLookup], Duration, Ticks) -> ();
}
api! { Meter;
    ROWS = u32;
    WORDS = usize;
    drain(&This, fn(Sample) -> ()) -> u64;
}
api! { trait NatObserver;
    note(&This, &Tuple) -> ();
    note_removal(&This) -> ();
    catch_up(&This, &FlowTable, Instant) -> ();
    was_closed(&This, &Tuple) -> bool;
}
api! { NewFlow; struct {original: Tuple, endpoint: (IpAddr, u16), masquerade: Option<IpAddr>,
    service: u64, opens: bool, generation: u64, admitted: Option<u64>}
    plain(Tuple, u64, u64) -> This;
}
api! { Packed;
    of(&vswitch::wire::Ip) -> Option<This>;
    unpacked(&This) -> Tuple;
    inverse(This) -> This;
    is_v4(&This) -> bool;
    source(&This) -> IpAddr;
    destination(&This) -> IpAddr;
    source_port(&This) -> u16;
    destination_port(&This) -> u16;
    protocol(&This) -> FlowProtocol;
}
api! { Progress;
    from_bits(u64) -> This;
    bits(This) -> u64;
    is_over(This) -> bool;
}
api! { vswitch::flows::Refused; enum {Full {}, NoPort {}} }
api! { Sample; struct {before: Tuple, after: Tuple, is_from_tunnel: bool, is_to_tunnel: bool,
    denied: Option<vswitch::policy::Direction>, lacks_endpoint: bool, opens: bool, tcp_flags: u8,
    packets: u64, bytes: u64} }
api! { Tuple; struct {source: (IpAddr, u16), destination: (IpAddr, u16), protocol: FlowProtocol}
    of(&vswitch::wire::Ip) -> Option<This>;
    of_portless(&[u8], &vswitch::wire::Ip) -> Option<This>;
    inverse(This) -> This;
    packed(&This) -> Packed;
}
api! { mod vswitch::fragment;
    fragment(&mut Frame, &vswitch::wire::Ip, u16, &mut vswitch::frame::Pool, &mut Vec<Frame>) ->
        Result<(), Reason>;
}
api! { mod vswitch::frame;
    BATCH_MAX = usize;
    FRAME_LEN_MAX = usize;
    HEADROOM = usize;
}
api! { Checksum; enum {Filled {}, Verified {}, Partial {start: u16, offset: u16}} }
api! { Frame; struct {meta: Meta; ..}
    new() -> This;
    data(&This) -> &[u8];
    data_mut(&mut This) -> &mut [u8];
    len(&This) -> usize;
    is_empty(&This) -> bool;
    clear(&mut This) -> ();
    spare_mut(&mut This, usize) -> &mut [u8];
    prefix_mut(&mut This, usize) -> &mut [u8];
    data_with_prefix(&This, usize) -> &[u8];
    set_len(&mut This, usize) -> ();
    tail_room(&This) -> usize;
    append(&mut This, &[u8]) -> bool;
    packets(&This) -> u64;
}
api! { Gso; struct {kind: GsoKind, size: u16, segments: u16} }
api! { GsoKind; enum {Tcp4 {}, Tcp6 {}, Udp {}} }
api! { vswitch::frame::Ingress; enum {Port {0: PortIx}, Node {0: NodeIx}, Switch {}} }
api! { Meta; struct {ingress: vswitch::frame::Ingress, gso: Option<Gso>, checksum: Checksum}
    EMPTY = This;
}
api! { vswitch::frame::Pool;
    new(usize) -> This;
    take(&mut This) -> Option<Frame>;
    put(&mut This, Frame) -> ();
    available(&This) -> usize;
    in_use(&This) -> usize;
}
api! { mod vswitch::icmp_error;
    copy_first_packet(&Frame, &Headers, &mut Frame) -> Result<(), Reason>;
    may_answer(&vswitch::wire::Ip) -> bool;
    write(&mut Frame, vswitch::icmp_error::Error, Ends, &[u8]) -> ();
}
api! { Ends; enum {V4 {source: Ipv4Addr, target: Ipv4Addr}, V6 {source: Ipv6Addr, target: Ipv6Addr}}
    new(IpAddr, IpAddr) -> Option<This>;
}
api! { vswitch::icmp_error::Error; enum {NetUnreachable {}, HostUnreachable {}, PortUnreachable {},
    Prohibited {}, TimeExceeded {}, TooBig {mtu: u16}} }
api! { RateLimit;
    new(u32, Instant) -> This;
    take(&mut This, Instant) -> bool;
}
api! { NodeIx; struct {0: u16}
    ix(This) -> usize;
}
api! { PortIx; struct {0: u16}
    HOST = This;
    ix(This) -> usize;
}
api! { mod vswitch::load;
    REST_MAX = u8;
    STREAK_MAX = Duration;
    WINDOW = Duration;
}
api! { Load;
    new(Instant) -> This;
    waited(&mut This, Duration, Instant) -> Option<u8>;
    is_saturated(&This, Instant) -> bool;
}
api! { vswitch::mac::Mac; struct {0: [u8; 6]}
    BROADCAST = This;
    ROUTER = This;
    HOST = This;
    from_slice(&[u8]) -> Option<This>;
    is_multicast(This) -> bool;
    is_unicast(This) -> bool;
}
api! { mod vswitch::nat;
    error_addresses(&vswitch::wire::Ip, vswitch::flows::Direction, &Tuple, &Tuple) -> (IpAddr,
        IpAddr);
    quoted(&[u8], &vswitch::wire::Ip) -> Option<Quoted>;
    translate(&mut Frame, &vswitch::wire::Ip, &Packed) -> Result<(), Reason>;
    translate_error(&mut Frame, &vswitch::wire::Ip, &Quoted, vswitch::flows::Direction, &Tuple) ->
        ();
}
api! { Quoted; struct {tuple: Tuple; ..} }
api! { mod vswitch::neighbor;
    answer_arp(&Tables, &PortEntry, &mut Frame) -> vswitch::verdict::Verdict;
    answer_discovery(&Tables, &PortEntry, &vswitch::wire::Ip, &mut Frame) ->
        vswitch::verdict::Verdict;
    is_discovery(&vswitch::wire::Ip) -> bool;
}
api! { vswitch::observe::Filter; struct {pod: Vec<IpAddr>, range: Option<IpNetwork>, port:
    Option<u16>, is_dropped: bool; ..} }
api! { Observer;
    new(vswitch::observe::Filter, usize, usize) -> This;
    filter(&This) -> &vswitch::observe::Filter;
    take(&This, fn(&vswitch::observe::Record) -> u8) -> Option<u8>;
    missed(&This) -> u64;
}
api! { vswitch::observe::Place; enum {Port {0: PortIx, 1: bool}, Node {0: IpAddr}, Switch {}; _} }
api! { vswitch::observe::Record; struct {at: Instant, bytes: Vec<u8>, len: usize, from:
    vswitch::observe::Place, to: Result<vswitch::observe::Place, Reason>, before:
    Option<[SocketAddr; 2]>, after: Option<[SocketAddr; 2]>; ..} }
api! { mod vswitch::offload;
    CHAIN_MAX = usize;
    SEGMENTS_MAX = u16;
    UDP_SEGMENTS_MAX = u16;
    decode(&VnetHeader, &mut Frame) -> Result<(), Reason>;
    encode(&Frame) -> VnetHeader;
}
api! { Chain;
    new(LongFrames) -> This;
    push(&mut This, Frame) -> Result<(), Frame>;
    is_full(&This) -> bool;
    pop(&mut This) -> Option<Frame>;
    slices(&mut This) -> Option<(GsoKind, _)>;
}
api! { Coalescer;
    new(vswitch::offload::Options) -> This;
    options(&This) -> vswitch::offload::Options;
    push(&mut This, &[u8], vswitch::frame::Ingress, &mut vswitch::frame::Pool, &mut Batch) ->
        Result<(), Reason>;
    merge(&mut This, &mut Batch, &mut vswitch::frame::Pool) -> ();
    finish(&mut This, &mut Batch) -> ();
}
api! { Cut<'static>;
    new(&Frame, &Headers) -> Result<This, Reason>;
    segments(&This) -> usize;
    segment_len(&This, usize) -> usize;
    write(&This, usize, &mut [u8]) -> usize;
}
api! { LongFrames; struct {tcp4: bool, tcp6: bool}
    NONE = This;
}
api! { vswitch::offload::Options; struct {merge_udp: bool, mtu: u16} }
api! { VnetHeader; struct {flags: u8, gso_type: u8, hdr_len: _, gso_size: _, csum_start: _,
    csum_offset: _}
    LEN = usize;
    NONE = This;
    from_slice(&[u8]) -> Option<This>;
    to_bytes(This) -> [u8; 10];
}
api! { mod vswitch::pipeline::autoconf;
    advertise(&Tables, &PortEntry, &mut Frame) -> bool;
}
api! { CachedFlow; struct {original: Tuple, translated: Tuple; ..}
    inherited(Tuple, Tuple) -> This;
    ends(&This) -> [IpAddr; 2];
}
api! { Checker<'static>; struct {tables: &Tables, flows: &FlowTable, now: Instant}
    would_allow(&This, &Attempt, &mut Basis) -> bool;
    still_allows(&This, &Attempt, IpAddr, &Basis) -> bool;
    scope(&This, IpAddr, vswitch::policy::Direction, IpAddr) -> IpNetwork;
    is_unguarded(&This, IpAddr) -> bool;
    admit(&This, &Tuple) -> Option<(CachedFlow, bool)>;
    admit_any(&This, &Tuple) -> Option<(CachedFlow, bool)>;
    admit_idle(&This, &Tuple) -> Option<(CachedFlow, bool)>;
    is_valid(&This, &mut CachedFlow) -> bool;
    holds(&This, &mut CachedFlow) -> bool;
    survives_absence(&This, &mut CachedFlow, bool) -> bool;
    account(&This, &Tuple, u64, u64) -> ();
    is_beside_tunnel(&This, &CachedFlow) -> bool;
    egress_path(&This, &CachedFlow) -> Option<EgressPath>;
}
api! { mod vswitch::pipeline::cache::frontends;
    of(&Tables, &vswitch::service::Service, &[(NodePorts, IpAddr)]) -> Vec<Answers>;
}
api! { vswitch::pipeline::cache::frontends::Answer; enum {AskSwitch {}, NoService {}, Pool {0:
    vswitch::service::TrafficPolicy}} }
api! { Answers<'static>; struct {place: vswitch::pipeline::cache::frontends::Place, port: u16,
    by_client: [vswitch::pipeline::cache::frontends::Answer; 5], source_ranges: &[IpNetwork]; ..} }
api! { vswitch::pipeline::cache::frontends::Client; enum {Pod {}, Node {}, OwnAddress {}, External
    {}, Peer {}} }
api! { NodePorts; enum {Own {}, Peer {}} }
api! { vswitch::pipeline::cache::frontends::Place; enum {Address {0: IpAddr}, NodePorts {0:
    NodePorts}} }
api! { Attempt; struct {client: IpAddr, endpoint: (IpAddr, u16), protocol: FlowProtocol,
    is_translated: bool, is_masqueraded: bool} }
api! { Basis;
    INHERITED = This;
}
api! { mod vswitch::pipeline::cache::zones;
    is_end(&Tables, IpAddr) -> bool;
    special(&Tables) -> _;
    trusts_host(&Tables) -> bool;
}
api! { NodeAddress; struct {route: vswitch::tables::Route, client:
    vswitch::pipeline::cache::frontends::Client, node_ports: Option<NodePorts>, is_own: bool,
    is_dns: bool, needs_snat: bool; ..} }
api! { mod vswitch::pipeline::connections;
    adopt(&Tables, &FlowTable, Vec<Tuple>, Instant) -> ();
    take_up(&Tables, &FlowTable, Vec<Tuple>, Instant) -> ();
}
api! { mod vswitch::pipeline::dhcp;
    answer(&Tables, &PortEntry, &vswitch::wire::Ip, &mut Frame) -> vswitch::verdict::Verdict;
    is_question(&PortEntry, &vswitch::wire::Ip) -> bool;
}
api! { mod vswitch::pipeline::domains;
    is_internal(&Tables, IpAddr) -> bool;
    tidy(&Tables, &FlowTable, Instant) -> ();
}
api! { vswitch::pipeline::domains::Client<'static>;
    find(&Tables, &FlowTable, IpAddr) -> Option<This>;
    has_domain_rules(&This) -> bool;
    record(&This, &str, bool, std::iter::Empty<(IpAddr, u32)>, Instant) -> ();
    revive_lookups(&This, u32, Instant) -> ();
    names(&This, IpAddr, Instant) -> Vec<LookedUp>;
}
api! { LookedUp; struct {name: String, state: State; ..} }
api! { State; enum {Current {}, Expired {}, Untrusted {}; _} }
api! { mod vswitch::pipeline::explain;
    explain(&Tables, &vswitch::explain::Question) -> vswitch::explain::Explanation;
}
same! { vswitch::pipeline::explain::Explanation, vswitch::explain::Explanation }
same! { vswitch::pipeline::explain::Outcome, vswitch::explain::Outcome }
same! { vswitch::pipeline::explain::Question, vswitch::explain::Question }
api! { mod vswitch::pipeline::fragment;
    fragment(&mut Frame, &vswitch::wire::Ip, u16, &mut vswitch::frame::Pool, &mut Vec<Frame>) ->
        Result<(), Reason>;
}
api! { mod vswitch::pipeline::icmp_error;
    copy_first_packet(&Frame, &Headers, &mut Frame) -> Result<(), Reason>;
    may_answer(&vswitch::wire::Ip) -> bool;
    write(&mut Frame, vswitch::icmp_error::Error, Ends, &[u8]) -> ();
}
same! { vswitch::pipeline::icmp_error::Ends, Ends }
same! { vswitch::pipeline::icmp_error::Error, vswitch::icmp_error::Error }
same! { vswitch::pipeline::icmp_error::RateLimit, RateLimit }
api! { Metered; struct {client: IpAddr, frontend: (IpAddr, u16), endpoint: (IpAddr, u16), protocol:
    FlowProtocol, is_from_tunnel: bool, denied: Option<vswitch::policy::Direction>, lacks_endpoint:
    bool}
    begins_here(&This, &Tables) -> bool;
    ends_here(&This, &Tables) -> bool;
    is_with_own_node(&This, &Tables) -> bool;
    is_for_dns(&This, &Tables) -> bool;
    service(&This, &Tables) -> Option<&vswitch::service::Service>;
    evaluate(&This, &Tables, &FlowTable, Instant) -> Judgement;
}
api! { mod vswitch::pipeline::nat;
    error_addresses(&vswitch::wire::Ip, vswitch::flows::Direction, &Tuple, &Tuple) -> (IpAddr,
        IpAddr);
    quoted(&[u8], &vswitch::wire::Ip) -> Option<Quoted>;
    translate(&mut Frame, &vswitch::wire::Ip, &Packed) -> Result<(), Reason>;
    translate_error(&mut Frame, &vswitch::wire::Ip, &Quoted, vswitch::flows::Direction, &Tuple) ->
        ();
}
same! { vswitch::pipeline::nat::Quoted, Quoted }
api! { mod vswitch::pipeline::neighbor;
    answer_arp(&Tables, &PortEntry, &mut Frame) -> vswitch::verdict::Verdict;
    answer_discovery(&Tables, &PortEntry, &vswitch::wire::Ip, &mut Frame) ->
        vswitch::verdict::Verdict;
    is_discovery(&vswitch::wire::Ip) -> bool;
}
api! { Switch;
    new(&vswitch::config::Config, Instant) -> This;
    with_flows(&vswitch::config::Config, Instant, Arc<FlowTable>) -> This;
    forward(&mut This, &mut Context, Instant, &mut Batch, &mut Vec<(Egress, Frame)>) -> ();
    take_foreign(&mut This) -> _;
    flows(&This) -> &Arc<FlowTable>;
}
api! { mod vswitch::policy;
    evaluate(&PolicyTable, &vswitch::policy::Question) -> Judgement;
    evaluate_egress(&PolicyTable, &vswitch::policy::Question) -> DirectionVerdict;
    evaluate_egress_by_name(&PolicyTable, &vswitch::policy::Question, &[String]) ->
        DirectionVerdict;
    evaluate_ingress(&PolicyTable, &vswitch::policy::Question) -> DirectionVerdict;
    judge(&PolicyTable, &vswitch::policy::Question) -> Judgement;
    judge_egress(&PolicyTable, &vswitch::policy::Question) -> DirectionVerdict;
    judge_ingress(&PolicyTable, &vswitch::policy::Question) -> DirectionVerdict;
}
api! { Action; enum {Accept {}, Deny {}, Pass {}} }
api! { BitSet;
    contains(&This, SelectorIx) -> bool;
    is_empty(&This) -> bool;
    iter(&This) -> _;
    common(&This, &This) -> _;
}
api! { Block; struct {cidr: IpNetwork, except: Vec<IpNetwork>} }
api! { vswitch::policy::Counts; struct {matched: u64, denied: u64} }
api! { vswitch::policy::Direction; enum {Egress {}, Ingress {}}
    as_str(This) -> &str;
}
api! { DirectionVerdict<'static>; struct {is_denied: bool, is_audited: bool, isolating:
    &[Arc<PolicyName>], passed: Option<&Arc<RuleName>>, why: Why}
    passes(&This) -> bool;
    count(&This, vswitch::policy::Direction, u64) -> ();
}
api! { Enforcement; enum {Off {}, On {}, Audit {}} }
api! { Established; enum {Recheck {}, Keep {}} }
api! { vswitch::policy::Found<'static>; struct {passed: Option<&vswitch::policy::Rule>, by:
    vswitch::policy::Match} }
api! { Isolation; struct {policies: Vec<Arc<PolicyName>>, rules: Vec<vswitch::policy::Rule>} }
api! { Judgement<'static>; struct {egress: DirectionVerdict, ingress: DirectionVerdict}
    passes(&This) -> bool;
}
api! { vswitch::policy::Match<'static>; enum {Rule {0: &vswitch::policy::Rule}, Isolated {}, Nothing
    {}} }
api! { Peers; enum {Everybody {}, Some {selectors: Vec<SelectorIx>, blocks: Vec<Block>}} }
api! { vswitch::policy::Policy; struct {name: Arc<PolicyName>, rules: Vec<Arc<RuleName>>} }
api! { PolicyName;
    new(Tier, &str) -> Arc<This>;
    as_str(&This) -> &str;
    tier(&This) -> Tier;
    denied(&This, vswitch::policy::Direction) -> u64;
}
api! { PolicyTable;
    off() -> This;
    generation(&This) -> u64;
    enforcement(&This) -> Enforcement;
    subject(&This, IpAddr) -> Option<&Arc<Subject>>;
    subjects(&This) -> _;
    len(&This) -> usize;
    is_empty(&This) -> bool;
    policies(&This) -> Vec<&Arc<vswitch::policy::Policy>>;
    edit(&This) -> PolicyTableBuilder;
}
api! { PolicyTableBuilder;
    new(Enforcement) -> This;
    enforcement(&mut This, Enforcement) -> &mut This;
    subject(&mut This, IpAddr, Arc<Subject>) -> &mut This;
    remove_subject(&mut This, IpAddr) -> &mut This;
    policy(&mut This, Arc<vswitch::policy::Policy>) -> &mut This;
    remove_policy(&mut This, Tier, &str) -> &mut This;
    build(This, u64) -> PolicyTable;
}
api! { PortMatch; struct {protocol: vswitch::service::Protocol, ports:
    std::ops::RangeInclusive<u16>} }
api! { vswitch::policy::Question; struct {from: IpAddr, to: IpAddr, traffic: Traffic, is_own_node:
    bool} }
api! { vswitch::policy::Rule; struct {name: Arc<RuleName>, action: Action, peers: Peers, ports:
    Vec<PortMatch>} }
api! { RuleName; struct {policy: Arc<PolicyName>, direction: vswitch::policy::Direction, rule: u32;
    ..}
    new(Arc<PolicyName>, vswitch::policy::Direction, u32) -> Arc<This>;
    counts(&This) -> vswitch::policy::Counts;
}
api! { RuleSet;
    new(RuleSetSpec) -> This;
    with_domains(This, Vec<(&str, SelectorIx)>) -> This;
    has_domains(&This) -> bool;
    mentions(&This, &str) -> bool;
    isolating(&This) -> &[Arc<PolicyName>];
    needs_labels(&This) -> bool;
    find(&This, Traffic, IpAddr, &BitSet) -> vswitch::policy::Found;
}
api! { RuleSetSpec; struct {admin: Vec<vswitch::policy::Rule>, namespace: Option<Isolation>,
    baseline: Vec<vswitch::policy::Rule>} }
api! { SelectorIx; struct {0: u32} }
api! { Subject; struct {name: Arc<str>, selectors: Arc<BitSet>, egress: Option<Arc<RuleSet>>,
    ingress: Option<Arc<RuleSet>>, audit: bool}
    rules(&This, vswitch::policy::Direction) -> Option<&RuleSet>;
    is_judged(&This) -> bool;
}
api! { Tier; enum {Admin {}, Namespace {}, Baseline {}}
    as_str(This) -> &str;
}
api! { Traffic; enum {Port {protocol: vswitch::service::Protocol, port: u16}, Portless {}} }
api! { Why<'static>; enum {NoRules {}, Itself {}, OwnNode {}, Rule {0: &Arc<RuleName>}, NoMatch {},
    NotIsolated {}} }
api! { Denial; struct {direction: vswitch::policy::Direction, from: IpAddr, to: IpAddr, protocol:
    FlowProtocol, port: u16, subject: Arc<Subject>, peer: Option<Arc<Subject>>, rule:
    Option<Arc<RuleName>>, is_audited: bool, packets: u64}
    isolating(&This) -> &[Arc<PolicyName>];
}
api! { Denials;
    take(&This) -> Option<Denial>;
    take_lost(&This) -> u64;
}
api! { Context<'static>; struct {tables: &Tables, pool: &mut vswitch::frame::Pool, counters:
    &WorkerCounters}
    count_received(&This, PortIx, &Frame) -> ();
    finish_delivered(&mut This, PortIx, Frame) -> ();
    finish_dropped(&mut This, PortIx, Reason, Frame) -> ();
    count_dropped(&This, PortIx, Reason, u64) -> ();
}
api! { GsoFallback; struct {kind: GsoKind, since: Instant, next_try: Instant} }
same! { vswitch::port::NodeIx, NodeIx }
same! { vswitch::port::PortIx, PortIx }
api! { trait Sink;
    send(&mut This, &mut Context, Frame) -> ();
    flush(&mut This, &mut Context) -> ();
}
api! { trait vswitch::port::Source;
    fd(&This) -> std::os::fd::BorrowedFd;
    receive(&mut This, &mut Context, &mut Batch) -> std::io::Result<()>;
    check(&This) -> std::io::Result<()>;
    pending(&This) -> bool;
    note_foreign(&mut This, &Tables, NodeIx, Reason) -> ();
}
api! { trait Uplink;
    send(&mut This, &mut Context, NodeIx, Frame) -> ();
    flush(&mut This, &mut Context) -> ();
}
api! { mod vswitch::queue;
    SMALL_BYTES_MAX = usize;
    SMALL_PACKETS_MAX = u64;
    URGENT_FOR = Duration;
    URGENT_PER_LOSS = u32;
    is_bulky(&[Frame]) -> bool;
}
api! { Urgency;
    note(&mut This, Instant) -> ();
    note_loss(&mut This, Duration, Instant) -> ();
    is_urgent(&This, Instant) -> bool;
}
api! { mod vswitch::runtime::engine;
    ANSWER_TIMEOUT = Duration;
}
same! { vswitch::runtime::engine::Engine, Engine }
same! { vswitch::runtime::engine::EngineError, EngineError }
same! { vswitch::runtime::engine::LostSource, LostSource }
same! { vswitch::runtime::engine::Port, vswitch::engine::Port }
same! { vswitch::runtime::engine::TunnelPort, TunnelPort }
same! { vswitch::runtime::engine::WorkerHealth, WorkerHealth }
api! { mod vswitch::runtime::load;
    REST_MAX = u8;
    STREAK_MAX = Duration;
    WINDOW = Duration;
}
same! { vswitch::runtime::load::Load, Load }
api! { mod vswitch::runtime::queue;
    SMALL_BYTES_MAX = usize;
    SMALL_PACKETS_MAX = u64;
    URGENT_FOR = Duration;
    URGENT_PER_LOSS = u32;
    is_bulky(&[Frame]) -> bool;
}
same! { vswitch::runtime::queue::Urgency, Urgency }
api! { mod vswitch::runtime::slice;
    SLICE = Duration;
    URGENT_NICE = i32;
}
api! { vswitch::runtime::slice::Turn;
    shorten() -> std::io::Result<This>;
    is_urgent(&This) -> bool;
    set_urgent(&mut This, bool) -> std::io::Result<()>;
}
api! { mod vswitch::runtime::spin;
    AWAY_MAX = Duration;
    GAP_MAX = Duration;
    LOOK_MAX = Duration;
    PATIENCE = u32;
    PAYS_MAX = Duration;
    SLEEPS_MAX = u32;
}
api! { Idle; enum {Look {}, Sleep {}} }
api! { Spin;
    new(Instant) -> This;
    work(&mut This, Instant) -> ();
    idle(&mut This, Instant) -> Idle;
    back(&mut This, Instant, Instant) -> bool;
}
api! { mod vswitch::runtime::worker;
    IDLE_MAX = Duration;
}
api! { mod vswitch::service;
    LOOPBACKS = [Loopback; 2];
    TABLE_LEN_MAX = usize;
    decide(&Tables, vswitch::service::Class, IpAddr, vswitch::service::Target) ->
        vswitch::service::Decision;
    must_masquerade(&Tables, vswitch::service::Class, IpAddr, IpAddr) -> bool;
    stable_hash(u64, &[u64]) -> u64;
    table_len(usize) -> usize;
}
api! { Algorithm; enum {Maglev {}, Random {}, LeastConnections {}} }
api! { Choice<'static>; struct {service: &vswitch::service::Service, pool: &vswitch::service::Pool,
    kind: FrontendKind, policy: vswitch::service::TrafficPolicy} }
api! { vswitch::service::Class; enum {Pod {}, Node {}, Outside {}, Peer {}}
    of(&Tables, IpAddr) -> This;
}
api! { vswitch::service::Decision<'static>; enum {Pass {}, HandOn {}, Choose {0: Choice}, Refuse {0:
    Refusal}} }
api! { vswitch::service::Endpoint; struct {address: IpAddr, port: u16, is_local: bool, is_near:
    bool, state: EndpointState} }
api! { EndpointState; enum {Ready {}, Draining {}, Unavailable {}} }
api! { vswitch::service::Family; enum {V4 {}, V6 {}}
    of(IpAddr) -> This;
}
api! { Frontend; enum {ClusterIp {address: IpAddr, port: u16}, ExternalIp {address: IpAddr, port:
    u16}, LoadBalancer {address: IpAddr, port: u16, source_ranges: Vec<IpNetwork>}, NodePort {port:
    u16}, HostPort {address: IpAddr, port: u16}}
    place(&This) -> (Option<IpAddr>, u16);
    kind(&This) -> FrontendKind;
}
api! { FrontendKind; enum {ClusterIp {}, ExternalIp {}, LoadBalancer {}, NodePort {}, HostPort {}} }
api! { Loopback; struct {address: IpAddr, for_others: IpAddr, for_itself: IpAddr} }
api! { Maglev;
    new(&[u64]) -> This;
    get(&This, u64) -> usize;
    size(&This) -> usize;
}
api! { Pick; struct {client: (IpAddr, u16), frontend: (IpAddr, u16), by_address: bool, chance: u64}
    }
api! { vswitch::service::Pool;
    is_empty(&This) -> bool;
    len(&This) -> usize;
    places(&This) -> Vec<u16>;
    size(&This) -> usize;
}
api! { vswitch::service::Protocol; enum {Tcp {}, Udp {}, Sctp {}}
    from_number(u8) -> Option<This>;
    number(This) -> u8;
    as_str(This) -> &str;
}
api! { Refusal<'static>; struct {service: Option<&vswitch::service::Service>, reason: Reason,
    is_told: bool} }
api! { vswitch::service::Service;
    name(&This) -> &str;
    spec(&This) -> &vswitch::service::ServicePort;
    id(&This) -> u64;
    cluster(&This) -> &vswitch::service::Pool;
    local(&This) -> &vswitch::service::Pool;
    members(&This, &vswitch::service::Pool) -> _;
    endpoint(&This, IpAddr, u16) -> Option<&vswitch::service::Endpoint>;
    is_member(&This, &vswitch::service::Pool, IpAddr, u16) -> bool;
    choose(&This, &vswitch::service::Pool, &Pick, fn(&vswitch::service::Endpoint) -> u32) ->
        Option<&vswitch::service::Endpoint>;
    has_endpoint(&This) -> bool;
    size(&This) -> usize;
}
api! { ServiceError; enum {Taken {name: String, protocol: vswitch::service::Protocol, port: u16,
    place: String, holder: String}, WrongFamily {name: String, address: IpAddr, family:
    vswitch::service::Family}, ImpossibleAddress {name: String, address: IpAddr}, PortZero {name:
    String}, TooManyEndpoints {name: String, count: usize}, TooManyServices {name: String}; _} }
api! { vswitch::service::ServicePort; struct {name: String, family: vswitch::service::Family,
    protocol: vswitch::service::Protocol, frontends: Vec<Frontend>, endpoints:
    Vec<vswitch::service::Endpoint>, internal_policy: vswitch::service::TrafficPolicy,
    external_policy: vswitch::service::TrafficPolicy, algorithm: Algorithm, affinity:
    Option<Duration>} }
api! { ServiceTable;
    empty() -> This;
    generation(&This) -> u64;
    services(&This) -> _;
    service(&This, &str, vswitch::service::Family) -> Option<&vswitch::service::Service>;
    edit(&This) -> ServiceTableBuilder;
    addresses(&This) -> _;
    node_port(&This, vswitch::service::Family, u16, vswitch::service::Protocol) ->
        Option<&vswitch::service::Service>;
}
api! { ServiceTableBuilder;
    new(Vec<IpNetwork>) -> This;
    ranges(&mut This, Vec<IpNetwork>) -> &mut This;
    load_balancer_pool(&mut This, &[IpNetwork]) -> &mut This;
    holder(&This, &vswitch::service::ServicePort, &Frontend) -> Option<&str>;
    answered(&mut This, Vec<IpAddr>) -> &mut This;
    node_addresses(&mut This, Vec<IpAddr>) -> &mut This;
    set(&mut This, vswitch::service::ServicePort) -> Result<(), ServiceError>;
    remove(&mut This, &str, vswitch::service::Family) -> bool;
    build(This, u64) -> ServiceTable;
}
api! { vswitch::service::Target; struct {address: IpAddr, port: Option<(vswitch::service::Protocol,
    u16)>} }
api! { vswitch::service::TrafficPolicy; enum {Cluster {}, Local {}} }
api! { mod vswitch::shape;
    RATE_MAX_BPS = u64;
    RATE_MIN_BPS = u64;
}
same! { vswitch::shape::Limits, vswitch::device::shape::Limits }
same! { vswitch::shape::Rate, Rate }
same! { vswitch::shape::Shaper, Shaper }
api! { Arrival; struct {packets: Vec<Vec<u8>>} }
api! { Clock;
    new() -> This;
    now(&This) -> Instant;
    elapsed(&This) -> Duration;
    advance(&mut This, Duration) -> ();
    advance_to(&mut This, Instant) -> ();
}
api! { Delivery<u8, u8>; struct {at: Instant, from: u8, to: u8, message: u8} }
api! { vswitch::sim::Faults; struct {loss: f64, duplication: f64, delay: Duration, jitter: Duration}
    NONE = This;
}
api! { vswitch::sim::Host;
    new(&vswitch::sim::HostConfig, Instant) -> This;
    poll(&mut This, Instant) -> bool;
    poll_at(&mut This, Instant) -> Option<Instant>;
    send(&mut This, &mut Frame) -> bool;
    deliver(&mut This, &Frame) -> Result<(), Reason>;
    ping(&mut This, IpAddr, u16) -> ();
    ping_with(&mut This, IpAddr, u16, &[u8]) -> ();
    take_echo_replies(&mut This) -> Vec<(IpAddr, u16)>;
    take_icmp_errors(&mut This) -> Vec<IcmpError>;
    watch_arrivals(&mut This, usize) -> ();
    take_arrivals(&mut This) -> Vec<Arrival>;
    is_sending(&This) -> bool;
    udp_bind(&mut This, u16) -> UdpHandle;
    udp_bind_at(&mut This, SocketAddr) -> UdpHandle;
    udp_send(&mut This, UdpHandle, SocketAddr, &[u8]) -> bool;
    udp_receive(&mut This, UdpHandle) -> Option<(SocketAddr, Vec<u8>)>;
    udp_close(&mut This, UdpHandle) -> ();
    tcp_listen(&mut This, u16) -> TcpHandle;
    tcp_connect(&mut This, SocketAddr) -> TcpHandle;
    tcp_send(&mut This, TcpHandle, &[u8]) -> usize;
    tcp_receive(&mut This, TcpHandle) -> Vec<u8>;
    tcp_close(&mut This, TcpHandle) -> ();
    tcp_is_connected(&This, TcpHandle) -> bool;
    tcp_is_closed(&This, TcpHandle) -> bool;
}
api! { vswitch::sim::HostConfig; struct {mac: vswitch::mac::Mac, mtu: u16, addresses:
    Vec<IpNetwork>, gateways: Vec<IpAddr>, offload: bool, seed: u64}
    port_entry(&This) -> PortEntry;
}
api! { IcmpError; struct {from: IpAddr, kind: u8, code: u8, mtu: u32} }
api! { Net<u8, u8>;
    new(u64) -> This;
    set_faults(&mut This, vswitch::sim::Faults) -> ();
    set_link(&mut This, u8, u8, vswitch::sim::Faults) -> ();
    cut(&mut This, u8, u8) -> ();
    partition(&mut This, &[u8], &[u8]) -> ();
    mend(&mut This, u8, u8) -> ();
    heal(&mut This) -> ();
    send(&mut This, Instant, u8, u8, u8) -> ();
    next_at(&This) -> Option<Instant>;
    receive(&mut This, Instant) -> Option<Delivery<u8, u8>>;
    on_the_way(&This) -> usize;
    totals(&This) -> NetTotals;
}
api! { NetTotals; struct {sent: u64, duplicated: u64, delivered: u64, lost: u64, cut: u64} }
api! { SwitchSim;
    new(&vswitch::config::Config, Tables, Instant) -> This;
    set_tables(&mut This, Tables) -> ();
    tables(&This) -> &Tables;
    attach(&mut This, PortIx, vswitch::sim::Host) -> Option<vswitch::sim::Host>;
    detach(&mut This, PortIx) -> Option<vswitch::sim::Host>;
    host(&mut This, PortIx) -> &mut vswitch::sim::Host;
    hosts(&mut This) -> _;
    run(&mut This, Instant) -> ();
    turn(&mut This, Instant) -> bool;
    next_at(&mut This, Instant) -> Option<Instant>;
    inject(&mut This, Instant, Frame) -> ();
    forward_batch(&mut This, Instant, &mut Batch) -> ();
    take_foreign(&mut This) -> Vec<(NodeIx, Reason)>;
    receive(&mut This, Instant, NodeIx, &[u8]) -> ();
    make_frame(&mut This, vswitch::frame::Ingress, &[u8]) -> Result<Frame, Reason>;
    send_wire(&mut This, fn(NodeIx, &[u8]) -> ()) -> ();
    take_wire(&mut This) -> Option<(NodeIx, Frame)>;
    sent(&mut This, Frame) -> ();
    dropped(&mut This, Frame, Reason) -> ();
    context(&mut This) -> Context;
    flows(&This) -> &Arc<FlowTable>;
    totals(&This) -> vswitch::counters::Totals;
    port_totals(&This, PortIx) -> PortTotals;
    buffers_in_use(&This) -> usize;
}
api! { mod vswitch::slice;
    SLICE = Duration;
    URGENT_NICE = i32;
}
same! { vswitch::slice::Turn, vswitch::runtime::slice::Turn }
api! { mod vswitch::spin;
    AWAY_MAX = Duration;
    GAP_MAX = Duration;
    LOOK_MAX = Duration;
    PATIENCE = u32;
    PAYS_MAX = Duration;
    SLEEPS_MAX = u32;
}
same! { vswitch::spin::Idle, Idle }
same! { vswitch::spin::Spin, Spin }
same! { vswitch::switch::Switch, Switch }
api! { mod vswitch::tables;
    OBSERVERS_MAX = usize;
    ROUTER_V4 = Ipv4Addr;
    ROUTER_V6 = Ipv6Addr;
}
api! { Awaited; enum {Nobody {}, Nodes {}, All {}} }
api! { EgressPath; enum {Host {}, Node {0: IpAddr}, NoHolder {}, Pending {}, NoAddress {}; _} }
api! { EgressTable;
    new(Vec<IpAddr>) -> This;
    push(&mut This, &BTreeSet<IpAddr>, &[IpNetwork], EgressPath) -> ();
}
api! { Guest;
    new(&str, &[String]) -> This;
}
api! { LinkLocal; enum {None {}, Assigned {0: BTreeSet<Ipv4Addr>}, All {}; _} }
api! { vswitch::tables::LinkedRange; struct {range: IpNetwork, egress: Option<Egress>, mtu:
    Option<u16>, gateways: Vec<NodeIx>} }
api! { Masquerade; struct {v4: Option<Ipv4Addr>, v6: Option<Ipv6Addr>}
    for_family_of(This, IpAddr) -> Option<IpAddr>;
}
api! { vswitch::tables::Node; struct {vtep_mac: vswitch::mac::Mac, gateway_v4: Option<Ipv4Addr>,
    gateway_v6: Option<Ipv6Addr>, underlay: Option<IpAddr>, vxlan_port: u16, gossip_port: u16} }
api! { vswitch::tables::Peer; struct {name: String, underlay: SocketAddr, vtep_mac:
    vswitch::mac::Mac, mtu: u16, leases: Vec<IpNetwork>} }
api! { PortEntry; struct {kind: vswitch::tables::PortKind, mac: vswitch::mac::Mac, mtu: u16,
    addresses: Vec<IpAddr>} }
api! { vswitch::tables::PortKind; enum {Pod {}, Host {}} }
api! { vswitch::tables::Route; enum {Port {0: PortIx}, Node {0: NodeIx}, Host {}, Router {}, Nobody
    {}, Outside {}} }
api! { Tables; struct {generation: u64, node: vswitch::tables::Node; ..}
    with_egress(This, Arc<EgressTable>) -> This;
    has_egress_rules(&This, IpAddr) -> bool;
    egress_path(&This, IpAddr, IpAddr) -> Option<EgressPath>;
    first_egress_holder(&This, IpAddr) -> Option<IpAddr>;
    with_guests(This, Vec<(PortIx, Guest)>) -> This;
    with_prefixes(This, Vec<(IpNetwork, Egress)>) -> This;
    is_in_routed_prefix(&This, IpAddr) -> bool;
    with_links(This, Option<(PortIx, PortEntry)>, Vec<vswitch::tables::LinkedRange>) -> This;
    linked_ranges(&This) -> _;
    is_host_elsewhere(&This, IpAddr) -> bool;
    with_foreign_nodes(This, BTreeSet<IpAddr>) -> This;
    is_foreign_node(&This, IpAddr) -> bool;
    with_flannel_nodes(This, BTreeSet<IpAddr>) -> This;
    with_unmasqueraded_underlay(This, bool) -> This;
    with_withheld_hosts(This, BTreeSet<IpAddr>) -> This;
    with_node_aliases(This, &BTreeSet<IpAddr>, BTreeMap<IpAddr, IpAddr>) -> This;
    with_node_port_aliases(This, BTreeSet<IpAddr>) -> This;
    with_nat(This, Option<IpAddr>) -> This;
    behind_shared_nat(This) -> This;
    with_shared_subnets(This, &[(IpAddr, IpNetwork)]) -> This;
    with_absent(This, Vec<IpNetwork>) -> This;
    with_link_local(This, LinkLocal) -> This;
    with_host_addresses(This, BTreeSet<IpAddr>) -> This;
    with_observers(This, Vec<Arc<Observer>>) -> This;
    with_segment_port(This, Option<u16>) -> This;
    is_incomplete(&This) -> bool;
    guarded_ports(&This) -> [u16; 3];
    with_source_validation(This, bool) -> This;
    route(&This, IpAddr) -> vswitch::tables::Route;
    port(&This, PortIx) -> Option<&PortEntry>;
    ports(&This) -> _;
    peer(&This, NodeIx) -> Option<&vswitch::tables::Peer>;
    peers(&This) -> &[vswitch::tables::Peer];
    peer_by_underlay(&This, IpAddr) -> Option<NodeIx>;
    peer_by_vtep(&This, vswitch::mac::Mac) -> Option<NodeIx>;
    is_gated(&This, PortIx) -> bool;
    services(&This) -> &ServiceTable;
    masquerade(&This) -> Masquerade;
    may_be_service(&This, IpAddr) -> bool;
    policies(&This) -> &PolicyTable;
    has_domain_rules(&This, &[IpAddr]) -> bool;
    established(&This) -> Established;
    is_node(&This, IpAddr) -> bool;
}
api! { TablesBuilder;
    new(u64, vswitch::tables::Node, &[IpNetwork]) -> This;
    with_seed(u64, vswitch::tables::Node, &[IpNetwork], u64) -> This;
    awaited(&mut This, Awaited) -> &mut This;
    port(&mut This, PortIx, PortEntry) -> &mut This;
    exempt(&mut This, PortIx) -> &mut This;
    peer(&mut This, vswitch::tables::Peer) -> Option<NodeIx>;
    services(&mut This, Arc<ServiceTable>) -> &mut This;
    masquerade(&mut This, Masquerade) -> &mut This;
    policies(&mut This, Arc<PolicyTable>, Established) -> &mut This;
    build(This) -> Tables;
}
same! { vswitch::tap::Offloads, Offloads }
same! { vswitch::tap::Tap, Tap }
same! { vswitch::tap::TapError, TapError }
api! { Egress; enum {Port {0: PortIx}, Node {0: NodeIx}} }
api! { Reason; enum {Malformed {}, EtherType {}, VlanTagged {}, Spoofed {}, NotForRouter {},
    Multicast {}, Martian {}, NeighborIgnored {}, DhcpIgnored {}, TtlExpired {}, NoSuchAddress {},
    Awaited {}, TooBig {}, TunnelPort {}, BadChecksum {}, BadOffload {}, ForeignSource {},
    VxlanTruncated {}, VxlanFlag {}, VxlanVni {}, VxlanNotMember {}, VxlanSource {}, VxlanVtep {},
    ProbeExcess {}, NotForUs {}, PortFull {}, RateLimit {}, PortGone {}, PortError {}, UnderlayFull
    {}, PathMtu {}, UnderlayError {}, NodeGone {}, PoolEmpty {}, NoService {}, NoEndpoint {},
    NoLocalEndpoint {}, SourceRange {}, NoSuchPort {}, NoSuchService {}, EndpointGone {}, FlowsFull
    {}, NatPorts {}, FragmentUnknown {}, PolicyDeniedEgress {}, PolicyDeniedIngress {},
    PolicyPending {}}
    ALL = &[This];
    COUNT = usize;
    as_str(This) -> &str;
    describe(This) -> &str;
}
api! { vswitch::verdict::Verdict; enum {Forward {0: Egress}, Answered {}, Drop {0: Reason}} }
api! { mod vswitch::veth;
    RECEIVE_BUFFER = usize;
}
same! { vswitch::veth::PacketBuffers, PacketBuffers }
same! { vswitch::veth::Veth, Veth }
same! { vswitch::veth::VethError, VethError }
api! { mod vswitch::wire;
    ETHERNET_LEN = usize;
    decrement_ttl(&mut [u8]) -> ();
    fragment_id(&[u8], &vswitch::wire::Ip) -> Option<u32>;
    parse(&[u8]) -> Result<Headers, Reason>;
    set_macs(&mut [u8], vswitch::mac::Mac, vswitch::mac::Mac) -> ();
}
api! { Fragment; enum {Whole {}, First {}, Later {}} }
api! { Headers; struct {destination: vswitch::mac::Mac, source: vswitch::mac::Mac, network:
    vswitch::wire::Network} }
api! { vswitch::wire::Ip; struct {source: IpAddr, destination: IpAddr, ttl: u8, traffic_class: u8,
    len: usize, fragment: Fragment, dont_fragment: bool, protocol: u8, transport_offset: usize,
    transport: vswitch::wire::Transport} }
api! { vswitch::wire::Network; enum {Arp {}, Ip {0: vswitch::wire::Ip}} }
api! { vswitch::wire::Transport; enum {Tcp {source: u16, destination: u16, header_len: usize}, Udp
    {source: u16, destination: u16}, Sctp {source: u16, destination: u16}, Icmp {kind: u8, code:
    u8}, Other {}} }
api! { mod vswitch::wire::arp;
    REPLY = u16;
    REQUEST = u16;
    read(&[u8]) -> Result<&Packet, Reason>;
}
api! { Packet; struct {hardware: _, protocol: _, hardware_len: u8, protocol_len: u8, operation: _,
    sender_mac: [u8; 6], sender: [u8; 4], target_mac: [u8; 6], target: [u8; 4]} }
api! { mod vswitch::wire::checksum;
    checksum_offset(vswitch::wire::Transport) -> Option<usize>;
    complete(&mut Frame) -> Result<(), Reason>;
    complete_partial(&mut [u8], u16, u16) -> Result<(), Reason>;
    internet(&[u8]) -> u16;
    is_right(IpAddr, IpAddr, u8, &[u8]) -> bool;
    pseudo_header(IpAddr, IpAddr, u8, usize) -> vswitch::wire::checksum::Sum;
    set_ipv4_header(&mut [u8]) -> ();
    transport(IpAddr, IpAddr, u8, &[u8]) -> u16;
    update(u16, u16, u16) -> u16;
    update_u32(u16, u32, u32) -> u16;
    verify(&[u8], &vswitch::wire::Ip) -> Verification;
}
api! { vswitch::wire::checksum::Change;
    of(This, &[u8; 4], &[u8; 4]) -> This;
    between(This, vswitch::wire::checksum::Sum, vswitch::wire::checksum::Sum) -> This;
    update(This, [u8; 2]) -> [u8; 2];
    update_sum(This, [u8; 2]) -> [u8; 2];
}
api! { vswitch::wire::checksum::Sum;
    of(&[u8]) -> This;
    add_bytes(This, &[u8]) -> This;
    add_u16(This, u16) -> This;
    add_u32(This, u32) -> This;
    fold(This) -> u16;
    checksum(This) -> u16;
}
api! { Verification; enum {Right {}, Absent {}, Partial {start: u16, offset: u16}, Wrong {}} }
api! { mod vswitch::wire::ethernet;
    ARP = u16;
    IPV4 = u16;
    IPV6 = u16;
    read(&[u8]) -> Result<(&vswitch::wire::ethernet::Header, &[u8]), Reason>;
    set_macs(&mut [u8], vswitch::mac::Mac, vswitch::mac::Mac) -> ();
}
api! { vswitch::wire::ethernet::Header; struct {destination: [u8; 6], source: [u8; 6], ethertype: _}
    }
api! { mod vswitch::wire::flow;
    hash(&Headers, u64) -> u32;
    hash_ip(&vswitch::wire::Ip, u64) -> u32;
    ports(&vswitch::wire::Ip) -> (u16, u16);
}
api! { mod vswitch::wire::icmp;
    CHECKSUM_OFFSET = usize;
    PROTOCOL_V4 = u8;
    PROTOCOL_V6 = u8;
    echo(bool, u8) -> Option<Echo>;
    read(&[u8]) -> Option<&vswitch::wire::icmp::Header>;
}
api! { Echo; enum {Request {}, Reply {}} }
api! { vswitch::wire::icmp::Header; struct {kind: u8, code: u8, checksum: _} }
api! { mod vswitch::wire::ipv4;
    DONT_FRAGMENT = u16;
    FRAGMENT_OFFSET = u16;
    HEADER_LEN = usize;
    MORE_FRAGMENTS = u16;
    decrement_ttl(&mut [u8]) -> ();
}
api! { vswitch::wire::ipv4::Header; struct {version_ihl: u8, traffic_class: u8, total_len: _,
    identification: _, flags_fragment: _, ttl: u8, protocol: u8, checksum: _, source: [u8; 4],
    destination: [u8; 4]}
    header_len(&This) -> usize;
}
api! { mod vswitch::wire::ipv6;
    EXTENSIONS_MAX = usize;
    HEADER_LEN = usize;
    decrement_hop_limit(&mut [u8]) -> ();
    fragment_id(&[u8]) -> Option<u32>;
}
api! { vswitch::wire::ipv6::Header; struct {version_class_flow: _, payload_len: _, next_header: u8,
    hop_limit: u8, source: [u8; 16], destination: [u8; 16]}
    traffic_class(&This) -> u8;
}
api! { mod vswitch::wire::sctp;
    CHECKSUM_OFFSET = usize;
    HEADER_LEN = usize;
    PROTOCOL = u8;
    fill_checksum(&mut [u8]) -> ();
    first_chunk(&[u8]) -> Option<u8>;
    read(&[u8]) -> Option<&vswitch::wire::sctp::Header>;
    set_ports(&mut [u8], u16, u16) -> ();
}
api! { vswitch::wire::sctp::Header; struct {source: _, destination: _, tag: _, checksum: _} }
api! { mod vswitch::wire::sctp::chunk;
    ABORT = u8;
    INIT = u8;
    SHUTDOWN_COMPLETE = u8;
}
api! { mod vswitch::wire::tcp;
    CHECKSUM_OFFSET = usize;
    FLAGS_OFFSET = usize;
    HEADER_LEN = usize;
    PROTOCOL = u8;
    SEQUENCE_OFFSET = usize;
    read(&[u8]) -> Option<&vswitch::wire::tcp::Header>;
}
api! { vswitch::wire::tcp::Header; struct {source: _, destination: _, sequence: _, acknowledgment:
    _, data_offset: u8, flags: u8, window: _, checksum: _, urgent: _}
    header_len(&This) -> usize;
}
api! { mod vswitch::wire::tcp::flag;
    ACK = u8;
    CWR = u8;
    ECE = u8;
    FIN = u8;
    PSH = u8;
    RST = u8;
    SYN = u8;
    URG = u8;
}
api! { mod vswitch::wire::udp;
    CHECKSUM_OFFSET = usize;
    HEADER_LEN = usize;
    LENGTH_OFFSET = usize;
    PROTOCOL = u8;
    len(&[u8]) -> Option<usize>;
    read(&[u8]) -> Option<&vswitch::wire::udp::Header>;
}
api! { vswitch::wire::udp::Header; struct {source: _, destination: _, length: _, checksum: _}
    datagram_len(&This) -> usize;
}
api! { mod vswitch::worker;
    IDLE_MAX = Duration;
}
