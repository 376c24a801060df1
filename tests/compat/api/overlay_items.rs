//! Fields, variants and signatures in `overlay`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod overlay::agent;
    resolve(&str, u16) => std::io::Result<Vec<SocketAddr>>;
}
api! { overlay::agent::Agent;
    spawn(AgentConfig) => Result<AgentHandle, overlay::error::Error>;
    spawn_with(AgentConfig, &AgentOptions) => Result<AgentHandle, overlay::error::Error>;
}
api! { AgentConfig; struct {gossip: GossipConfig, local: LocalNode, seeds: Vec<String>, state_file:
    PathBuf, key_file: Option<PathBuf>} }
api! { AgentHandle;
    map(&This) -> tokio::sync::watch::Receiver<Arc<SubnetMap>>;
    pods(&This) -> tokio::sync::watch::Receiver<Arc<PodMap>>;
    set_pods(&This, Vec<LocalPod>) -> Result<(), overlay::pods::PodError>;
    lease(&This) -> tokio::sync::watch::Receiver<LeaseState>;
    counters(&This) -> overlay::gossip::Counters;
    storage(&This) -> tokio::sync::watch::Receiver<Option<String>>;
    key_trouble(&This) -> tokio::sync::watch::Receiver<Option<String>>;
    strangers(&This) -> Vec<Stranger>;
    contact_problems(&This) -> Vec<String>;
    wait_for_nat(&This) => ();
    flush(&This) => ();
    take_events(&mut This) -> Option<tokio::sync::mpsc::Receiver<overlay::gossip::Event>>;
    set_holdings(&This, Holdings) => ();
    configure(&This, LeaseConfig) => ();
    set_seeds(&This, Vec<String>) => ();
    allow_reclaim(&This, NodeId) => ();
    leave(This) => ();
    abort(This) -> ();
}
api! { AgentOptions; struct {address: Option<IpAddr>, device: Option<String>, reclaim_after:
    Duration, pods: Vec<LocalPod>, sharing: Option<Sharing>, sites: Option<SitesOptions>; ..} }
api! { AliasPolicy; enum {Detect {}, Always {}, Never {}; _} }
api! { Sharing; struct {own: tokio::sync::watch::Sender<Contribution>, replica:
    tokio::sync::watch::Sender<Replica>, outgoing: tokio::sync::broadcast::Sender<(NodeId, String)>,
    incoming: tokio::sync::broadcast::Sender<(NodeId, String)>; ..} }
api! { SitesOptions;
    new(Arc<Sites>, PathBuf, AliasPolicy) -> This;
}
api! { mod overlay::alias;
    is_alias(IpAddr) -> bool;
    is_private(IpAddr) -> bool;
    of(NodeId, IpAddr) -> IpAddr;
}
api! { mod overlay::buffers;
    RECEIVE_BUFFER = usize;
    SEND_BUFFER = usize;
}
api! { Buffers;
    new(Vec<std::sync::Weak<_>>, Vec<std::sync::Weak<_>>, (usize, usize)) -> This;
    receive(&This) -> usize;
    send(&This) -> usize;
    grow(&This) -> ();
    take_drops(&This) -> u64;
}
api! { mod overlay::config;
    covers(IpNetwork, IpNetwork) -> bool;
    overlaps(IpNetwork, IpNetwork) -> bool;
}
api! { overlay::config::Config; struct {vxlan_port: u16, vni: u32, gossip_port: u16, nodes_max: u32,
    key_file: PathBuf, insecure: bool, pods_max: u32, preset: Preset, idle_probes_per_s: u32}
    validate(&This) -> Vec<(&str, String)>;
}
api! { LeaseConfig; struct {ranges: Vec<IpNetwork>, prefix_len_v4: u8, prefix_len_v6: u8, fixed:
    Vec<IpNetwork>, reserved: Vec<IpNetwork>, hold_s: u32, claim_wait_ms: u32, claim_confirm_ms:
    u32}
    validate(&This) -> Vec<(&str, String)>;
    is_lease(&This, IpNetwork) -> bool;
    fixed(&This, bool) -> Option<IpNetwork>;
}
api! { Preset; enum {Auto {}, Small {}, Medium {}, Large {}} }
api! { mod overlay::decap;
    OFFENCES_MAX = usize;
}
api! { Decapsulator;
    new(Vni, u16, Arc<_>) -> This;
    another(&This) -> This;
    push(&mut This, SocketAddr, usize, &[u8], &mut Context, &mut Batch) -> ();
    push_marked(&mut This, (SocketAddr, u8), usize, &mut [u8], &mut Context, &mut Batch) -> ();
    finish(&mut This, &Context, &mut Batch) -> ();
    replies(&This) -> &Arc<ReplyQueue>;
    has_probes(&This) -> bool;
    answer_probes(&mut This, Instant, &Context, fn(SocketAddr, &[u8]) -> Sent) -> ();
    note_foreign(&This, &Tables, NodeIx, Reason) -> ();
}
api! { Offence; struct {from: SocketAddr, reason: Reason} }
same! { overlay::decap::RejectedDatagram, Offence }
api! { Encapsulator;
    new(Vni, usize) -> This;
    with_overhead(Vni, usize, usize) -> This;
    push(&mut This, &vswitch::tables::Peer, usize, &Frame, &Headers, &mut fn(Transmit) -> ()) ->
        Result<(), Reason>;
    flush(&mut This, &mut fn(Transmit) -> ()) -> ();
}
api! { Transmit<'static>; struct {to: SocketAddr, socket_ix: usize, segment_len: usize, datagrams:
    u64, bytes: &[u8]}
    traffic_class(&This) -> u8;
}
api! { mod overlay::entries;
    BYTES_MAX = usize;
    ENTRIES_MAX = usize;
    KEY_LEN_MAX = usize;
    VALUE_LEN_MAX = usize;
}
api! { Contribution; struct {objects: Entries, links: Entries, attributes: String, was_synced: bool;
    ..} }
api! { Entries;
    merge(&mut This, Arc<Entry>) -> Merge;
    get(&This, &overlay::entries::Key) -> Option<&Arc<Entry>>;
    iter(&This) -> _;
    differing(&This, &This) -> _;
    len(&This) -> usize;
    is_empty(&This) -> bool;
    bytes(&This) -> usize;
    objects_digest(&This) -> u64;
}
api! { Entry;
    after(Option<&This>, overlay::entries::Key, Option<String>, NodeId) -> This;
    at(This, u64) -> This;
    reasserted_over(&This, &This) -> Option<This>;
    key(&This) -> &overlay::entries::Key;
    value(&This) -> Option<&str>;
    writer(&This) -> NodeId;
    follows(&This, &This) -> bool;
}
api! { overlay::entries::Key; enum {Object {0: String}, Node {0: NodeId}; _} }
api! { Merge; enum {Stored {0: Option<Arc<Entry>>}, Known {}, Stale {}, Rejected {}; _} }
api! { Replica; struct {entries: Entries, is_synced: bool; ..} }
api! { overlay::error::Error; enum {Random {cause: std::io::Error}, ReadState {path: PathBuf, cause:
    std::io::Error}, WriteState {path: PathBuf, cause: std::io::Error}, CorruptNodeId {path:
    PathBuf}, CorruptState {path: PathBuf, why: String}, Keys {0: Box<FileError>}, BindGossip
    {address: SocketAddr, cause: std::io::Error}, NoUnderlay {why: String, tried: String},
    ReadInterfaces {cause: std::io::Error}; _} }
api! { mod overlay::gossip;
    DATAGRAM_MAX = usize;
    LEASES_MAX = usize;
    MESSAGE_LEN_MAX = usize;
    NAME_LEN_MAX = usize;
    SEEDS_MAX = usize;
    SOFTWARE_LEN_MAX = usize;
    UNDERLAY_MTU_MIN = u16;
    check_pods(&[LocalPod]) -> Result<(), overlay::pods::PodError>;
    is_name(&str) -> bool;
    is_software(&str) -> bool;
    replicates_entries(&str) -> bool;
}
api! { Ages; struct {counts: [u64; 9], sum: Duration}
    BOUNDS_MS = [u64; 8];
}
api! { overlay::gossip::Counters; struct {received: u64, received_bytes: u64, sent: u64, sent_bytes:
    u64, unproven: u64, overflowed: u64, events_lost: u64, refused:
    BTreeMap<overlay::gossip::Refused, u64>, pods_learned: Ages}
    refused(&This, overlay::gossip::Refused) -> u64;
}
api! { overlay::gossip::Event; enum {MemberUp {id: NodeId, name: String, underlay: IpAddr},
    MemberDown {id: NodeId, name: String}, MemberLeft {id: NodeId, name: String}, Synced {with:
    SocketAddr}, ClusterJoined {former: NodeId, origin: NodeId}, LeaseClaimed {prefix: IpNetwork},
    LeaseHeld {prefix: IpNetwork}, LeaseLost {prefix: IpNetwork, winner: NodeId, held: bool},
    LeaseUnproven {prefix: IpNetwork}, LeaseReleased {prefix: IpNetwork, why: Release}, LeaseBlocked
    {prefix: IpNetwork, by: NodeId}, LeaseExhausted {v6: bool}, ExceptionsLeftOut {left_out: usize},
    Conflict {0: Conflict}, ConflictResolved {0: Conflict}, SeedUnreachable {address: SocketAddr,
    unanswered: u32}, AddressTranslated {claimed: SocketAddr, seen: SocketAddr}, Stranger {0:
    Stranger}, Slept {gap: Duration}, MemoryRecovered {version: u64}} }
api! { Gossip;
    contribute(&mut This, &Contribution, Instant) -> ();
    replica(&This) -> Option<&Replica>;
    send_direct(&mut This, NodeId, String) -> ();
    poll_direct(&mut This) -> Option<(NodeId, String)>;
    lease_state(&This) -> LeaseState;
    set_pods(&mut This, Vec<LocalPod>, Instant) -> Result<(), overlay::pods::PodError>;
    pods(&This) -> &Arc<PodMap>;
    new(GossipConfig, LocalNode, Protection, u64, Instant) -> This;
    join(&mut This, SocketAddr, Instant) -> ();
    expect_seeds(&mut This, bool) -> ();
    forget_seed(&mut This, SocketAddr) -> ();
    configure(&mut This, LeaseConfig, Instant) -> ();
    handle_sleep(&mut This, Duration, Instant) -> ();
    set_holdings(&mut This, Holdings, Instant) -> ();
    leave(&mut This, Instant) -> ();
    has_left(&This) -> bool;
    handle_datagram(&mut This, SocketAddr, &[u8], Instant) -> ();
    set_keys(&mut This, &KeyRing, Instant) -> ();
    renew_session(&mut This, &Secrets) -> ();
    keys(&This) -> Vec<KeyId>;
    strangers(&This) -> Vec<Stranger>;
    handle_timeout(&mut This, Instant) -> ();
    poll_timeout(&This) -> Option<Instant>;
    poll_transmit(&mut This) -> Option<(SocketAddr, Vec<u8>)>;
    poll_event(&mut This) -> Option<overlay::gossip::Event>;
    poll_memory(&mut This) -> Option<overlay::gossip::Memory>;
    handle_saved(&mut This, Instant) -> ();
    handle_save_failed(&mut This, Instant) -> ();
    map(&This) -> &Arc<SubnetMap>;
    counters(&This) -> &overlay::gossip::Counters;
    id(&This) -> NodeId;
}
api! { GossipConfig; struct {network: String, lease: LeaseConfig, timing: overlay::gossip::Timing,
    preset: Preset, nodes_max: usize, pods_max: usize}
    new(String, LeaseConfig) -> This;
}
api! { Holdings; struct {pods: BTreeSet<IpAddr>, grants: BTreeMap<IpAddr, NodeId>} }
api! { LeaseState; enum {Waiting {}, Claiming {held: Vec<IpNetwork>, claiming: Vec<IpNetwork>}, Held
    {prefixes: Vec<IpNetwork>}, Returning {prefixes: Vec<IpNetwork>}, Blocked {held: Vec<IpNetwork>,
    prefix: IpNetwork, by: NodeId}, Exhausted {held: Vec<IpNetwork>, ranges: Vec<IpNetwork>},
    Suspended {other: SocketAddr}, Left {}}
    held(&This) -> &[IpNetwork];
    may_reach_peers(&This) -> bool;
    is_at_home(&This) -> bool;
    is_suspended(&This) -> bool;
}
api! { LocalNode; struct {id: NodeId, name: String, underlay: IpAddr, gossip_port: u16, vxlan_port:
    u16, underlay_mtu: u16, software: String, has_seeds: bool, memory: overlay::gossip::Memory} }
api! { overlay::gossip::Memory; struct {counter: u64, clock: u64, leases: Vec<RememberedLease>,
    retained: Vec<IpNetwork>, peers: Vec<SocketAddr>, origin: Option<NodeId>} }
same! { overlay::gossip::PersistedState, overlay::gossip::Memory }
api! { Protection; enum {Insecure {}, Sealed {keys: KeyRing, secrets: Secrets}} }
api! { overlay::gossip::Refused; enum {Oversize {}, Version {}, ForeignNetwork {}, Damaged {},
    Unsealed {}, Sealed {}, UnknownKey {}, Unauthentic {}, Replayed {}, Late {}, Reflected {},
    Malformed {}, SourceMismatch {}, OwnAddress {}, NotForUs {}, Unsolicited {}, RateLimited {},
    TooManyNodes {}, BadCounter {}, BadName {}, BadAddress {}, BadMtu {}, BadMac {}, BadLease {},
    BadRange {}, BadPod {}, TooManyPods {}, BadException {}, LongRecord {}, BadKeys {}, Protocol {};
    _}
    name(This) -> &str;
}
api! { Release; enum {OutsideRanges {}, FixedElsewhere {}, Outdated {}}
    describe(This) -> &str;
}
api! { RememberedLease; struct {prefix: IpNetwork, epoch: u64} }
api! { Stranger; struct {address: SocketAddr, reason: overlay::gossip::Refused, key: Option<KeyId>,
    count: u64} }
api! { overlay::gossip::Timing; struct {probe_pause: Duration, probe_period: Duration, probe_rtt:
    Duration, suspect: Duration, appeal: Duration, swim_gossip: Duration, sync: Duration, rumor:
    Duration, dead_dial: Duration, seed_retry: Duration, seed_retry_max: Duration, view: Duration,
    conflict: Duration} }
same! { overlay::gossip::UnauthenticatedPeer, Stranger }
api! { mod overlay::gossip::sim;
    seal(&ClusterKey, &str, [u8; 16], u64, &[u8]) -> Vec<u8>;
}
api! { overlay::gossip::sim::Faults; struct {loss: f64, duplication: f64, corruption: f64, delay:
    std::ops::Range<Duration>, disk: std::ops::Range<Duration>} }
api! { NatKind; enum {Cone {}, Symmetric {}; _} }
api! { overlay::gossip::sim::Network; struct {faults: overlay::gossip::sim::Faults, config:
    GossipConfig, keys: Option<KeyRing>, bytes_sent: u64, longest_sent: usize; ..}
    add_cluster(&mut This, usize) -> ();
    share_knowledge(&mut This) -> ();
    add_router(&mut This, NatKind) -> usize;
    next_local_behind(&mut This, usize) -> LocalNode;
    reset_router(&mut This, usize, bool) -> ();
    paths(&This, usize) -> Option<overlay::sites::Report>;
    new(u64) -> This;
    key(u8) -> ClusterKey;
    set_keys(&mut This, usize, KeyRing) -> ();
    renew_session(&mut This, usize) -> ();
    started(&This, usize) -> Duration;
    keys(&This, usize) -> Option<&KeyRing>;
    add_node(&mut This) -> usize;
    next_local(&mut This) -> LocalNode;
    add(&mut This, LocalNode, Vec<SocketAddr>) -> usize;
    start(&mut This, usize) -> ();
    kill(&mut This, usize) -> ();
    freeze(&mut This, usize) -> ();
    thaw(&mut This, usize) -> ();
    jump(&mut This, usize, Duration) -> ();
    wipe_disk(&mut This, usize) -> ();
    disk(&mut This, usize) -> &mut overlay::gossip::Memory;
    refuse_writes(&mut This, usize, bool) -> ();
    local(&mut This, usize) -> &mut LocalNode;
    set_pods(&mut This, usize, Vec<LocalPod>) -> ();
    contribute(&mut This, usize, &Contribution) -> ();
    pods(&This, usize) -> Option<&PodMap>;
    agrees_on_pods(&This) -> bool;
    leave(&mut This, usize) -> ();
    configure(&mut This, usize, LeaseConfig) -> ();
    set_holdings(&mut This, usize, Holdings) -> ();
    isolate(&mut This, &[usize]) -> ();
    cut(&mut This, usize, usize) -> ();
    heal(&mut This) -> ();
    inject(&mut This, SocketAddr, SocketAddr, Vec<u8>) -> ();
    capture(&mut This) -> Vec<(SocketAddr, SocketAddr, Vec<u8>)>;
    elapsed(&This) -> Duration;
    gossip(&This, usize) -> Option<&Gossip>;
    map(&This, usize) -> Option<&SubnetMap>;
    held(&This, usize) -> Vec<IpNetwork>;
    id(&This, usize) -> NodeId;
    address(&This, usize) -> SocketAddr;
    events(&This, usize) -> &[(Duration, overlay::gossip::Event)];
    running(&This) -> _;
    agrees_on(&This, usize) -> bool;
    run_for(&mut This, Duration) -> ();
    run_until(&mut This, Duration, fn(&This) -> bool) -> bool;
}
api! { mod overlay::gossip::sim::cases;
    CASES = &[Case];
    find(&str) -> Option<&Case>;
}
api! { Case; struct {name: &str, about: &str, costs: u64, script: _}
    seeds(&This, u64) -> u64;
}
api! { History;
    render(&This, Duration) -> String;
}
api! { mod overlay::gossip::sim::sweep;
    FAILURES_MAX = usize;
    sweep(&Case, std::ops::Range<u64>, usize, fn(u64) -> ()) -> overlay::gossip::sim::sweep::Sum;
}
api! { overlay::gossip::sim::sweep::Sum; struct {seeds: u64, steps: u64, disputes: u64, losses: u64,
    slowest: Duration, slowest_seed: u64, failures: Vec<(u64, Violation)>} }
api! { mod overlay::gossip::sim::trial;
    replay(&Case, u64) -> (overlay::gossip::sim::trial::Outcome, History);
    run(&Case, u64) -> overlay::gossip::sim::trial::Outcome;
}
api! { overlay::gossip::sim::trial::Outcome; struct {violation: Option<Violation>, tally: Tally} }
api! { Trial; struct {network: overlay::gossip::sim::Network; ..}
    start(&mut This, usize) -> ();
    join(&mut This) -> usize;
    join_by(&mut This, &[usize]) -> usize;
    join_as(&mut This, LocalNode, &[usize]) -> usize;
    enter_by(&mut This, &[usize]) -> ();
    range_of(&mut This, u32) -> ();
    slow_motion(&mut This, u32) -> ();
    kill(&mut This, &[usize]) -> ();
    revive(&mut This, &[usize]) -> ();
    restart(&mut This, &[usize]) -> ();
    leave(&mut This, &[usize]) -> ();
    sleep(&mut This, &[usize]) -> ();
    wake(&mut This, &[usize]) -> ();
    stutter(&mut This, usize, std::ops::Range<u64>) -> ();
    jump(&mut This, usize, u64) -> ();
    set_back(&mut This, usize, u64) -> ();
    snapshot(&mut This, usize) -> overlay::gossip::Memory;
    restore(&mut This, usize, overlay::gossip::Memory) -> ();
    wipe(&mut This, &[usize]) -> ();
    clone_of(&mut This, usize) -> usize;
    full_disk(&mut This, &[usize], bool) -> ();
    split(&mut This, &[usize]) -> ();
    cut(&mut This, usize, usize) -> ();
    heal(&mut This) -> ();
    weather(&mut This, overlay::gossip::sim::Faults) -> ();
    wait(&mut This, u64) -> ();
    wait_about(&mut This, std::ops::Range<u64>) -> ();
    wait_ms(&mut This, std::ops::Range<u64>) -> ();
    begin_rotation(&mut This) -> ();
    end_rotation(&mut This) -> ();
    heal_within(&mut This, u64) -> ();
    agree(&mut This) -> ();
    shuffled(&mut This, usize) -> Vec<usize>;
    any(&mut This, std::ops::Range<usize>) -> usize;
    chance(&mut This, f64) -> bool;
    held(&This, usize) -> Vec<IpNetwork>;
    is_suspended(&This, usize) -> bool;
    count(&This, fn(&overlay::gossip::Event) -> bool) -> usize;
    nobody_died(&mut This) -> ();
    expect(&mut This, bool, &str) -> ();
    fail(&mut This, &str, String) -> ();
    is_over(&This) -> bool;
    picture(&This) -> String;
}
api! { Bounds; struct {heal: Duration, start: Duration} }
api! { Tally; struct {steps: u64, disputes: u64, losses: u64, pods: usize, slowest: Duration} }
api! { Violation; struct {at: Duration, invariant: &str, what: String} }
api! { overlay::gossip::sim::watch::Watch; struct {bounds: Bounds, tally: Tally; ..} }
api! { mod overlay::interfaces;
    interfaces() -> Result<Vec<InterfaceAddress>, overlay::error::Error>;
}
api! { InterfaceAddress; struct {interface: String, address: IpAddr, mtu: u16, is_up: bool} }
api! { mod overlay::memory_file;
    decode(&std::path::Path, &[u8]) -> Result<(NodeId, overlay::gossip::Memory),
        overlay::error::Error>;
    encode(&std::path::Path, NodeId, &overlay::gossip::Memory) -> Result<Vec<u8>,
        overlay::error::Error>;
}
api! { NodeId; struct {0: [u8; 16]}
    MIN = This;
    MAX = This;
    generate() -> Result<This, overlay::error::Error>;
    load_or_create(&std::path::Path) -> Result<This, overlay::error::Error>;
    vtep_mac(This) -> vswitch::mac::Mac;
    short(This) -> String;
}
api! { Activity;
    mark(&This, NodeIx) -> ();
    take(&This, NodeIx) -> bool;
}
api! { mod overlay::path::kernel;
    path_mtu(IpAddr, SocketAddr) -> std::io::Result<u16>;
}
api! { mod overlay::path::message;
    PROBE_LEN_MAX = usize;
    REPLY_LEN = usize;
    is_probe(&[u8]) -> bool;
    read(&[u8]) -> Result<(vswitch::mac::Mac, vswitch::mac::Mac, Message), Reason>;
    write(&mut [u8], vswitch::mac::Mac, vswitch::mac::Mac, &Message) -> ();
}
api! { overlay::path::message::Kind; enum {Probe {}, Reply {}} }
api! { Message; struct {kind: overlay::path::message::Kind, nonce: u64, mtu: u16, len: u16} }
api! { PathMonitor;
    new(vswitch::mac::Mac, Arc<_>, u32, u64) -> (This, tokio::sync::mpsc::Receiver<(NodeId,
        overlay::path::probe::Finding)>);
    set_targets(&This, Vec<PathTarget>) -> ();
    set_port(&This, Option<overlay::path::monitor::ProbePort>) -> ();
    mtu(&This, NodeId) -> Option<u16>;
    reports(&This) -> BTreeMap<NodeId, PathReport>;
    counters(&This) -> ProbeCounters;
    run(This) => ();
}
api! { overlay::path::monitor::ProbePort; struct {underlay: IpAddr, vni: Vni, sockets:
    Arc<[ProbeSocket]>, replies: Arc<ReplyQueue>, narrow: Arc<_>, activity: Arc<Activity>} }
api! { mod overlay::path::peers;
    ACTIVE_PER_S = u32;
    FIRST = Duration;
    IDLE_PAUSE = Duration;
}
api! { overlay::path::peers::Outcome; enum {Sent {}, NoRoom {}} }
api! { PathTarget; struct {id: NodeId, to: SocketAddr, vtep_mac: vswitch::mac::Mac, max: u16,
    answers: bool} }
api! { Paths;
    new(u32, u64, Instant) -> This;
    set_targets(&mut This, Vec<PathTarget>, Instant) -> ();
    turn(&mut This, Instant, fn(NodeIx) -> bool, fn(&PathTarget, &Message) ->
        overlay::path::peers::Outcome) -> ();
    poll_timeout(&This) -> Option<Instant>;
    handle_reply(&mut This, &Reply) -> ();
    handle_kernel(&mut This, IpAddr, u16, Instant) -> ();
    narrow_by_kernel(&This) -> _;
    poll_finding(&mut This) -> Option<(NodeId, overlay::path::probe::Finding)>;
    mtu(&This, NodeId) -> Option<u16>;
    reports(&This) -> BTreeMap<NodeId, PathReport>;
    counters(&This) -> ProbeCounters;
}
api! { ProbeCounters; struct {sent: u64, replies: u64, unasked: u64} }
api! { mod overlay::path::probe;
    BEAT = Duration;
    DOWN_AFTER = Duration;
    RAISE_MAX = Duration;
    RAISE_MIN = Duration;
}
api! { Cause; enum {Probes {}, Kernel {}} }
api! { overlay::path::probe::Finding; enum {Up {after: Option<Duration>}, Down {}, Mtu {from: u16,
    to: u16, cause: Cause}} }
same! { overlay::path::probe::PathEvent, overlay::path::probe::Finding }
api! { PathProbe;
    new(u16, u16, Duration, Instant, Option<Instant>) -> This;
    report(&This) -> PathReport;
    mtu(&This) -> u16;
    is_narrow_by_kernel(&This) -> bool;
    set_max(&mut This, u16, Instant) -> ();
    set_active(&mut This, bool, Instant) -> ();
    set_active_pause(&mut This, Duration) -> ();
    set_idle_pause(&mut This, Duration) -> ();
    handle_kernel(&mut This, u16, Instant) -> ();
    handle_timeout(&mut This, Instant) -> ();
    poll_timeout(&This) -> Option<Instant>;
    poll_transmit(&mut This, fn() -> u64, Instant) -> Option<u16>;
    handle_unsent(&mut This, u64, Instant) -> ();
    handle_reply(&mut This, u64, u16, Instant) -> bool;
    poll_finding(&mut This) -> Option<overlay::path::probe::Finding>;
}
api! { PathReport; struct {state: PathState, since: Instant, rtt: Option<Duration>, loss:
    Option<f32>, mtu: u16, max: u16, back: Option<u16>} }
api! { PathState; enum {Untested {}, Up {}, Down {}}
    ALL = [This; 3];
    name(This) -> &str;
}
api! { mod overlay::path::responder;
    PER_NODE_S = u32;
    PER_S = u32;
}
api! { Asked; struct {node: NodeIx, message: Message} }
api! { Reply; struct {from: IpAddr, nonce: u64, mtu: u16, at: Instant} }
api! { ReplyQueue; struct {notify: tokio::sync::Notify; ..}
    pop(&This) -> Option<Reply>;
}
api! { Responder;
    another(&This) -> This;
    replies(&This) -> &Arc<ReplyQueue>;
    push(&mut This, &[u8], NodeIx, &Tables) -> Result<(), Reason>;
    is_waiting(&This) -> bool;
    take(&mut This, Instant, &Tables) -> Option<Result<Option<Asked>, Reason>>;
}
api! { mod overlay::pods;
    ADDRESSES_MAX = usize;
    LABELS_MAX = usize;
    PODS_PER_NODE_MAX = usize;
    POD_LEN_MAX = usize;
    label_fault(&str, &str) -> Option<String>;
}
api! { LocalPod; struct {pod: overlay::pods::Pod, age: Duration} }
api! { overlay::pods::Pod; struct {namespace: String, name: String, uid: Option<String>, addresses:
    Vec<IpAddr>, labels: BTreeMap<String, String>, host_network: bool}
    title(&This) -> String;
    check(&This) -> Result<(), overlay::pods::PodError>;
}
api! { PodEntry; struct {node: NodeId, key: u64, pod: Arc<overlay::pods::Pod>, since: Instant} }
api! { overlay::pods::PodError; struct {pod: String, why: String} }
api! { PodMap; struct {generation: u64, kept_out: usize; ..}
    len(&This) -> usize;
    is_empty(&This) -> bool;
    by_address(&This, IpAddr) -> Option<&Arc<PodEntry>>;
    by_name(&This, &str, &str) -> _;
    iter(&This) -> _;
    of_node(&This, NodeId) -> _;
    restore_node(&mut This, NodeId, &This) -> ();
    of_saved(NodeId, Vec<overlay::pods::Pod>, Instant) -> This;
}
api! { mod overlay::pods::saved;
    decode(&[u8]) -> std::io::Result<SavedPods>;
    encode(&SavedPods) -> std::io::Result<Vec<u8>>;
}
api! { mod overlay::seal;
    KEYS_MAX = usize;
}
api! { ClusterKey;
    from_bytes([u8; 32]) -> This;
    generate() -> Result<This, overlay::error::Error>;
    from_token(&str) -> Result<This, InvalidKey>;
    id(&This) -> KeyId;
    reveal(&This) -> String;
}
api! { FileError; enum {Missing {path: PathBuf}, Read {path: PathBuf, cause: std::io::Error}, Mode
    {path: PathBuf, mode: u32}, Owner {path: PathBuf, owner: u32, expected: u32}, Line {path:
    PathBuf, line: usize, why: String}, Whole {path: PathBuf, why: String}, Write {0:
    overlay::error::Error}; _}
    is_out_of_sight(&This) -> bool;
}
api! { KeyFile;
    new(ClusterKey, &str) -> This;
    load(&std::path::Path) -> Result<This, FileError>;
    save(&This, &std::path::Path) -> Result<(), FileError>;
    parse(&std::path::Path, &str) -> Result<This, FileError>;
    parse_lines(&std::path::Path, &str) -> Result<This, FileError>;
    text(&This) -> String;
    keys(&This) -> _;
    ring(&This) -> Option<KeyRing>;
    add(&mut This, ClusterKey, &str) -> Result<bool, TooManyKeys>;
    put_in_use(&mut This, KeyId) -> bool;
    remove(&mut This, KeyId) -> bool;
}
api! { KeyId; struct {0: [u8; 8]} }
api! { KeyLine; struct {key: ClusterKey, used: bool, comment: String}
    text(&This) -> String;
}
api! { KeyRing;
    new(ClusterKey) -> This;
    accept(&mut This, ClusterKey) -> bool;
    put_in_use(&mut This, KeyId) -> bool;
    remove(&mut This, KeyId) -> bool;
    ids(&This) -> Vec<KeyId>;
}
api! { Secrets;
    generate() -> Result<This, overlay::error::Error>;
    from_bytes([u8; 16], [u8; 32]) -> This;
}
api! { mod overlay::seal::file;
    MODE = u32;
}
same! { overlay::seal::file::FileError, FileError }
same! { overlay::seal::file::KeyFile, KeyFile }
same! { overlay::seal::file::KeyLine, KeyLine }
api! { TooManyKeys; struct {} }
api! { mod overlay::seal::key;
    KEYS_MAX = usize;
}
same! { overlay::seal::key::ClusterKey, ClusterKey }
api! { InvalidKey; enum {Form {}, NotRandom {}, Token {}} }
same! { overlay::seal::key::KeyId, KeyId }
same! { overlay::seal::key::KeyRing, KeyRing }
api! { mod overlay::send_offload;
    PAUSE_MAX = Duration;
    PAUSE_MIN = Duration;
}
api! { Fallback; struct {to: SocketAddr, why: String, since: Instant, next_try: Instant} }
api! { Fallbacks;
    count(&This) -> u64;
    lost(&This) -> Vec<Fallback>;
}
api! { SendOffload;
    new(&Capabilities) -> This;
    fallbacks(&This) -> Arc<Fallbacks>;
    may_merge(&This, SocketAddr, fn() -> Instant) -> bool;
    regain(&mut This, SocketAddr) -> ();
    lose(&mut This, SocketAddr, &std::io::Error, Instant) -> ();
}
api! { mod overlay::sites;
    FILE = &str;
    fuzz(&[u8]) -> ();
}
api! { overlay::sites::DropReason; enum {NoPath {}, UnknownSender {}, Unauthentic {}, RelayLimit {},
    Full {}, Unsent {}; _}
    ALL = [This; 6];
    name(This) -> &str;
}
api! { Neighbor;
    new(IpAddr, SocketAddr, Option<IpAddr>) -> This;
}
api! { PeerPath; enum {Plain {}, Local {0: SocketAddr}, Direct {0: SocketAddr}, Relayed {0: IpAddr},
    Missing {0: Vec<SocketAddr>}; _} }
api! { overlay::sites::Report; struct {public: Option<IpAddr>, is_relay: bool, relays:
    BTreeSet<IpAddr>, paths: BTreeMap<IpAddr, PeerPath>; ..} }
api! { Sites;
    listen(&This, SocketAddr) => std::io::Result<()>;
    new(u64) -> This;
    report(&This) -> overlay::sites::Report;
    set_neighbors(&This, Vec<Neighbor>) -> ();
    lan_addresses(&This) -> BTreeSet<IpAddr>;
    relayed_bytes(&This) -> u64;
    dropped(&This, overlay::sites::DropReason) -> u64;
}
api! { mod overlay::state_file;
    write(&std::path::Path, &[u8]) -> Result<(), overlay::error::Error>;
    write_with_mode(&std::path::Path, &[u8], u32) -> Result<(), overlay::error::Error>;
}
api! { mod overlay::subnet;
    inner_mtu(u16, IpAddr) -> u16;
    judge(Vec<Bid>) -> Vec<(Bid, Option<NodeId>)>;
    rank(Standing, Standing) -> _;
}
api! { Bid; struct {prefix: IpNetwork, standing: Standing} }
api! { Claim; enum {Claiming {}, Held {}} }
api! { Conflict; enum {Identity {id: NodeId, addresses: [SocketAddr; 2]}, Address {address: IpAddr,
    nodes: [NodeId; 2], names: [String; 2]}, Exception {address: IpAddr, holder: NodeId, claimant:
    NodeId}, Lease {prefix: IpNetwork, winner: NodeId, loser: NodeId}}
    describe(&This, fn(NodeId) -> String) -> String;
}
api! { Lease; struct {prefix: IpNetwork, claim: Claim, epoch: u64, fixed: bool, contested: bool}
    standing(&This, NodeId) -> Standing;
}
api! { Member; struct {profile: Arc<Profile>, leases: Arc<[Lease]>, exceptions: Vec<IpAddr>, state:
    MemberState, since: Instant, shadowed: bool}
    routes(&This) -> _;
    prefixes(&This) -> _;
    owns(&This, IpAddr, bool) -> bool;
}
api! { MemberState; enum {Alive {}, Suspect {}, Dead {}, Left {}}
    ALL = [This; 4];
    is_active(This) -> bool;
    name(This) -> &str;
}
api! { Profile; struct {id: NodeId, name: String, underlay: IpAddr, vxlan_port: u16, gossip_port:
    u16, vtep_mac: vswitch::mac::Mac, underlay_mtu: u16, software: String, origin: Option<NodeId>,
    keys: Vec<KeyId>, asked: Vec<IpAddr>, grants: BTreeMap<IpAddr, NodeId>, version: u64} }
api! { Standing; struct {fixed: bool, claim: Claim, epoch: u64, id: NodeId} }
api! { SubnetMap; struct {generation: u64, members: BTreeMap<NodeId, Member>, conflicts:
    Vec<Conflict>; ..}
    holder(&This, IpAddr) -> Option<&Member>;
    requests(&This, NodeId) -> BTreeMap<IpAddr, NodeId>;
    cut_off(&This, NodeId) -> BTreeSet<IpAddr>;
    describe(&This, &Conflict) -> String;
    asks(&This, NodeId, IpAddr) -> Option<bool>;
    reachable(&This, NodeId) -> _;
    peers(&This, NodeId, u16) -> Vec<vswitch::tables::Peer>;
    absent(&This, Duration, Instant) -> _;
}
api! { mod overlay::tunnel;
    source_of(&Headers, usize) -> usize;
}
api! { overlay::tunnel::Transport; enum {Plain {}, Kernel {0: Box<_>}, Encrypted {0: Arc<Links>},
    Sites {0: Arc<Links>, 1: Arc<Sites>}; _} }
api! { Tunnel; struct {sources: Vec<TunnelSource>, uplinks: Vec<TunnelUplink>, status: TunnelStatus}
    open(&TunnelConfig) -> Result<This, TunnelError>;
    open_on(&TunnelConfig, Option<&str>) -> Result<This, TunnelError>;
    open_as(&TunnelConfig, Option<&str>, overlay::tunnel::Transport) -> Result<This, TunnelError>;
    open_with(&TunnelConfig, Capabilities) -> Result<This, TunnelError>;
}
api! { TunnelConfig; struct {underlay: IpAddr, port: u16, vni: Vni, workers: usize, mtu: u16} }
api! { TunnelError; enum {Probe {underlay: IpAddr, source: std::io::Error}, Bind {address:
    SocketAddr, source: std::io::Error}, BindSource {underlay: IpAddr, source: std::io::Error}; _} }
api! { TunnelStatus;
    lan_addresses(&This) -> &BTreeSet<IpAddr>;
    capabilities(&This) -> &Capabilities;
    opened(&This) -> Instant;
    fallbacks(&This) -> &[Arc<Fallbacks>];
    buffers(&This) -> &Buffers;
    probes(&This) -> &overlay::path::monitor::ProbePort;
    take_offence(&This) -> Option<Offence>;
}
api! { mod overlay::udp;
    MESSAGE_DATAGRAMS_MAX = usize;
    PAYLOAD_MAX = usize;
    SEGMENTS_MAX = [usize; 2];
    SOURCE_PORT_MIN = u16;
    probe(IpAddr) -> std::io::Result<Capabilities>;
}
api! { Capabilities; struct {receive_offload: Result<(), String>, send_offload: Result<(), String>,
    segments_max: usize, receive_buffer: usize, send_buffer: usize} }
api! { Marked<'static>; struct {from: SocketAddr, traffic_class: u8, stride: usize, bytes: &mut
    [u8]} }
api! { ProbeSocket;
    send(&This, SocketAddr, &[u8]) -> Option<Sent>;
}
api! { ReceiveSocket;
    bind_group(SocketAddr, usize) -> std::io::Result<Vec<This>>;
    bind(SocketAddr) -> std::io::Result<This>;
    fd(&This) -> std::os::fd::BorrowedFd;
    watch(&This) -> std::sync::Weak<_>;
    pending(&This) -> bool;
    is_drained(&This) -> bool;
    receive(&mut This) -> std::io::Result<Option<Received>>;
    receive_marked(&mut This) -> std::io::Result<Option<Marked>>;
}
api! { Received<'static>; struct {from: SocketAddr, stride: usize, bytes: &[u8]} }
api! { SendSocket;
    bind(IpAddr) -> std::io::Result<This>;
    sharing(&ReceiveSocket, u16) -> std::io::Result<This>;
    source_port(&This) -> u16;
    watch(&This) -> std::sync::Weak<_>;
    probe_socket(&This) -> ProbeSocket;
    send(&This, &mut SendOffload, SocketAddr, usize, &[u8], fn() -> Instant) -> Sent;
    send_marked(&This, &mut SendOffload, (SocketAddr, u8), usize, &[u8], fn() -> Instant) -> Sent;
}
api! { Sent; struct {taken: u64, bytes: u64, full: u64, too_long: u64, refused: u64}
    count(&This, &WorkerCounters) -> ();
    taken(u64, usize) -> This;
}
api! { mod overlay::underlay;
    choose(&UnderlaySelector, &[SocketAddr]) -> Result<Underlay, overlay::error::Error>;
    route_towards(SocketAddr) -> std::io::Result<(IpAddr, u32)>;
    select(&UnderlaySelector, &[SocketAddr], &[InterfaceAddress], fn(SocketAddr) ->
        std::io::Result<IpAddr>) -> Result<Underlay, overlay::error::Error>;
    source_towards(SocketAddr) -> std::io::Result<IpAddr>;
}
api! { Underlay; struct {address: IpAddr, interface: String, mtu: u16} }
api! { UnderlaySelector; enum {Auto {}, Address {0: IpAddr}, Interface {0: String}, Cidr {0:
    IpNetwork}} }
api! { mod overlay::underlay_pin;
    FILE = &str;
    routed_elsewhere(&str, &[SocketAddr], &[InterfaceAddress], fn(SocketAddr) ->
        std::io::Result<IpAddr>) -> Option<String>;
}
api! { Pin;
    new(&Underlay) -> This;
    interface(&This) -> &str;
    encode(&This) -> Vec<u8>;
    decode(&[u8]) -> std::io::Result<This>;
    load(&std::path::Path) -> Result<Option<This>, overlay::error::Error>;
    save(&This, &std::path::Path) -> Result<(), overlay::error::Error>;
    select(&This, &[SocketAddr], &[InterfaceAddress], fn(SocketAddr) -> std::io::Result<IpAddr>) ->
        Option<Underlay>;
}
api! { mod overlay::vxlan;
    HEADER_LEN = usize;
    PORT = u16;
    decode(&[u8], Vni) -> Result<&[u8], Reason>;
    encode(Vni) -> [u8; 8];
}
api! { Vni;
    WEFT = This;
    new(u32) -> Option<This>;
    get(This) -> u32;
}
api! { mod overlay::vxlan::marks;
    affects_inner(u8) -> bool;
    decapsulate(&mut [u8], u8) -> bool;
}
api! { mod overlay::wireguard;
    OVERHEAD = u16;
}
api! { Links;
    new(overlay::wireguard::Key, bool) -> This;
    public_key(&This) -> overlay::wireguard::Key;
    is_required(&This) -> bool;
    set_output(&This, fn(SocketAddr, &[u8]) -> ()) -> ();
    set_peers(&This, std::iter::Empty<(SocketAddr, Option<overlay::wireguard::Key>)>, Instant) ->
        ();
    tick(&This, Instant) -> ();
    encrypts(&This, IpAddr) -> bool;
    session_age(&This, IpAddr) -> Option<Duration>;
    dropped(&This, Rejection) -> u64;
    seal(&This, IpAddr, (usize, &[u8]), &mut Scratch) -> Sealed;
    open(&This, SocketAddr, (usize, &mut [u8]), &mut Scratch, fn(&mut [u8]) -> ()) -> ();
}
api! { Rejection; enum {NoSession {}, Plaintext {}, Replayed {}, Unauthentic {}; _}
    ALL = [This; 4];
    name(This) -> &str;
}
api! { Scratch;
    sealed_mut(&mut This, usize) -> &mut [u8];
}
api! { Sealed<'static>; enum {Plaintext {}, Encrypted {0: &[u8]}, Dropped {}} }
