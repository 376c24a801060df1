//! Fields, variants and signatures in `ipam`.
//!
//! Generated from release 0.1.2 by `generate.py`. Do not edit.

use super::{any, output, paths::*};

api! { mod ipam;
    ALLOCATIONS_MAX = usize;
}
api! { AddressRequest; struct {addresses: Vec<IpAddr>, is_delegated: bool, mac: Option<ipam::Mac>,
    avoid: Vec<IpAddr>} }
api! { Allocation; struct {attachment: Attachment, v4: Option<Ipv4Addr>, v6: Option<Ipv6Addr>, mac:
    ipam::Mac, outside_lease: bool, record: ipam::Record}
    addresses(&This) -> _;
}
api! { Attachment; struct {container_id: String, ifname: String} }
api! { ipam::Bandwidth; struct {ingress_rate_bps: u64, ingress_burst_bits: u64, egress_rate_bps:
    u64, egress_burst_bits: u64} }
api! { ipam::Error; enum {Exhausted {prefix: IpNetwork, used: usize}, NoLease {}, NotInLease
    {address: IpAddr, leases: String}, Excluded {address: IpAddr, excluded: IpNetwork}, Taken
    {address: IpAddr, holder: String}, Rests {address: IpAddr, holder: Attachment, ready_in_s: u64},
    TwoOfAFamily {0: IpAddr, 1: IpAddr}, Holds {attachment: Attachment, held: String, wanted:
    String}, MacTaken {mac: ipam::Mac, holder: Attachment}, TooMany {}, Lease {0: PrefixTooSmall},
    Format {path: PathBuf, found: u32}, Store {0: StoreError}; _} }
api! { Extras; struct {bandwidth: Option<ipam::Bandwidth>, host_ports: Vec<ipam::HostPort>}
    is_none(&This) -> bool;
}
api! { ipam::HostPort; struct {protocol: u8, host_port: u16, container_port: u16, host_ip:
    Option<IpAddr>} }
api! { Ipam;
    open(&std::path::Path) -> Result<This, ipam::Error>;
    open_read_only(&std::path::Path) -> Result<This, ipam::Error>;
    set_policy(&mut This, ipam::Policy) -> Result<(), ipam::Error>;
    set_policy_deferred(&mut This, ipam::Policy) -> ();
    set_lease(&mut This, Option<ipnetwork::Ipv4Network>, Option<ipnetwork::Ipv6Network>) ->
        Result<(), ipam::Error>;
    lend(&mut This, &BTreeMap<IpAddr, String>) -> Result<&BTreeMap<IpAddr, String>, ipam::Error>;
    lent(&This) -> &BTreeMap<IpAddr, String>;
    lease(&This) -> (Option<ipnetwork::Ipv4Network>, Option<ipnetwork::Ipv6Network>);
    allocate(&mut This, &Attachment, ipam::Record, &AddressRequest) -> Result<Allocation,
        ipam::Error>;
    release(&mut This, &Attachment, u64) -> Result<Option<Allocation>, ipam::Error>;
    wake(&mut This, IpAddr) -> Result<bool, ipam::Error>;
    reconcile(&mut This, &str, u64, fn(&Allocation) -> bool) -> Result<Vec<Allocation>,
        ipam::Error>;
    reconcile_deferred(&mut This, &str, u64, fn(&Allocation) -> bool) -> Vec<Allocation>;
    flush(&mut This) -> Result<(), ipam::Error>;
    get(&This, &Attachment) -> Option<&Allocation>;
    holder(&This, IpAddr) -> Option<&Allocation>;
    iter(&This) -> _;
    usage(&This, u64) -> Vec<Usage>;
    resting(&This, u64) -> _;
    kept(&This) -> &BTreeMap<IpAddr, Kept>;
    policy(&This) -> &ipam::Policy;
    shortened(&This) -> u64;
}
api! { Kept; struct {namespace: String, name: String, ifname: String, released_unix_s: u64} }
api! { ipam::Mac; struct {0: [u8; 6]}
    for_addresses(Option<Ipv4Addr>, Option<Ipv6Addr>) -> This;
}
api! { ipam::Netns; struct {path: PathBuf, device: u64, inode: u64} }
api! { ipam::Pod; struct {namespace: String, name: String, uid: Option<String>} }
api! { ipam::Policy; struct {reuse_delay_s: u64, excluded: Vec<IpNetwork>, sticky: bool} }
api! { ipam::Pool;
    new(IpNetwork) -> Result<This, PrefixTooSmall>;
    prefix(&This) -> IpNetwork;
    gateway(&This) -> IpAddr;
    capacity(&This) -> u128;
    contains(&This, IpAddr) -> bool;
    capacity_without(&This, &[IpNetwork]) -> u128;
    next_free(&This, Option<IpAddr>, &[IpNetwork], fn(IpAddr) -> bool) -> Option<IpAddr>;
}
api! { ipam::PortKind; enum {Tap {netns: ipam::Netns}, Pair {netns: ipam::Netns, id: [u8; 5]},
    AfPacket {device: String, mac: ipam::Mac, had_ipv6: bool}, Foreign {netns: ipam::Netns}}
    mac(&This) -> Option<ipam::Mac>;
    netns(&This) -> Option<&ipam::Netns>;
}
api! { PrefixTooSmall; struct {0: IpNetwork} }
api! { Quarantined; struct {attachment: Attachment, pod: Option<ipam::Pod>, released_unix_s: u64} }
api! { ipam::Record; struct {network: String, pod: Option<ipam::Pod>, labels: BTreeMap<String,
    String>, port: ipam::PortKind, extras: Extras, created_unix_s: u64, boot_id: String} }
same! { ipam::Resting, Quarantined }
api! { StoreError; enum {Io {action: &str, path: PathBuf, cause: std::io::Error}, Locked {path:
    PathBuf}, Damaged {path: PathBuf, why: String}; _} }
api! { Usage; struct {prefix: IpNetwork, capacity: u128, used: usize, resting: usize}
    free(&This) -> u128;
    is_low(&This) -> bool;
}
same! { ipam::Wish, AddressRequest }
same! { ipam::policy::AddressRequest, AddressRequest }
same! { ipam::policy::Kept, Kept }
same! { ipam::policy::Policy, ipam::Policy }
same! { ipam::policy::Quarantined, Quarantined }
same! { ipam::policy::Resting, Quarantined }
same! { ipam::policy::Wish, AddressRequest }
same! { ipam::pool::Pool, ipam::Pool }
same! { ipam::pool::PrefixTooSmall, PrefixTooSmall }
same! { ipam::record::Allocation, Allocation }
same! { ipam::record::Attachment, Attachment }
same! { ipam::record::Bandwidth, ipam::Bandwidth }
same! { ipam::record::Extras, Extras }
same! { ipam::record::HostPort, ipam::HostPort }
same! { ipam::record::Mac, ipam::Mac }
same! { ipam::record::Netns, ipam::Netns }
same! { ipam::record::Pod, ipam::Pod }
same! { ipam::record::PortKind, ipam::PortKind }
same! { ipam::record::Record, ipam::Record }
api! { ipam::store::Store;
    open(&std::path::Path) -> Result<This, StoreError>;
    path(&This) -> &std::path::Path;
    read(&This) -> Result<Option<(u8, Vec<u8>)>, StoreError>;
    update(&mut This, &u8, fn() -> u8) -> Result<(), StoreError>;
    write(&mut This, &u8) -> Result<(), StoreError>;
}
same! { ipam::store::StoreError, StoreError }
