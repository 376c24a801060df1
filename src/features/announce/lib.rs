//! Layer 2 announcement of movable addresses, such as LoadBalancer IPs. Routers and other hosts on
//! a link learn through ARP and neighbor discovery which node holds each address.
//!
//! ```text
//!   Control ── Plans ──► run_all ── Plan ──► run ── frames, now ──► Core (pure) ── frames ──► a link
//!      ▲                    │  ▲               │
//!      └────── Report ──────┘  └─── Report ────┘
//! ```

pub mod bgp;
mod election;
mod frames;
mod groups;
pub mod health_check;
mod incumbency;
mod links;
mod probes;
mod socket;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cni::link::{LinkError, Netlink, effective_sysctl};
use overlay::interfaces::interfaces;
use overlay::node_id::NodeId;
use plan::announcements::election::{Incumbents, Plan, Wanted};
use share::tasks::run_blocking;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, sleep_until};
use vswitch::mac::Mac;

use self::election::Core;
use self::frames::Speaker;
use self::groups::Groups;
pub use self::links::run_all;
use self::socket::PacketSocket;

/// Maximum number of queued frames that are read from a socket before the timers run.
const BACKLOG_MAX: usize = 8192;

/// Delay before reopening the link after a failure.
const RETRY: Duration = Duration::from_secs(2);

/// Interval between checks of the link's index and IP addresses.
const LINK_CHECK: Duration = Duration::from_secs(2);

/// The announcer's status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// This node's view of each address's announcer, or `None` if no node is eligible.
    pub holders: BTreeMap<IpAddr, Option<NodeId>>,
    /// The error that prevents announcing, if any.
    pub problem: Option<String>,
}

/// Runs the announcer of one interface for the node `me` until the `plan` or `report` channel closes.
pub async fn run(me: NodeId, plan: watch::Receiver<Arc<Plan>>, report: watch::Sender<Report>) {
    run_with(me, plan, &watch::channel(Incumbents::default()).1, report).await;
}

/// Like [`run`]. The `incumbents` are read whenever `plan` is marked as changed.
async fn run_with(
    me: NodeId,
    mut plan: watch::Receiver<Arc<Plan>>,
    incumbents: &watch::Receiver<Incumbents>,
    report: watch::Sender<Report>,
) {
    let mut core: Option<Core> = None;
    plan.mark_changed();
    while !report.is_closed() {
        let current = Arc::clone(&plan.borrow_and_update());
        let interface = current.interface.as_ref().filter(|_| !current.wanted.addresses.is_empty());
        let Some(interface) = interface else {
            core = None;
            report.send_if_modified(|old| replace(old, Report::default()));
            if plan.changed().await.is_err() {
                return;
            }
            continue;
        };
        let ended = match Link::open(interface, &current.wanted) {
            Ok(mut link) => serve(me, &mut link, &mut core, (&mut plan, incumbents), &report).await,
            Err(error) => Err(error.to_string()),
        };
        match ended {
            Ok(Next::Reopen) => {}
            Ok(Next::Stop) => return,
            Err(error) => {
                let problem =
                    format!("cannot announce addresses on {interface}: {error}; retrying");
                let holders = report.borrow().holders.clone();
                report.send_if_modified(|old| {
                    replace(old, Report { holders, problem: Some(problem) })
                });
                sleep(RETRY).await;
            }
        }
    }
}

/// The action to take after [`serve`] returns.
enum Next {
    /// The interface or the need for neighbor discovery changed.
    Reopen,
    Stop,
}

/// Announces on one link until it must be reopened.
async fn serve(
    me: NodeId,
    link: &mut Link,
    core: &mut Option<Core>,
    (plan, incumbents): (&mut watch::Receiver<Arc<Plan>>, &watch::Receiver<Incumbents>),
    report: &watch::Sender<Report>,
) -> Result<Next, String> {
    // Keep the election state across reopens, so that the startup period does not repeat.
    let core = core.get_or_insert_with(|| Core::new(me, link.speaker, Instant::now()));
    let mut out = Vec::new();
    core.set_speaker(link.speaker, Instant::now(), &mut out);
    let mut check = interval(LINK_CHECK);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut current = Arc::clone(&plan.borrow());
    // Apply the plan first, which also reports the holders.
    plan.mark_changed();
    let mut problem = None;
    let mut tick = std::pin::pin!(sleep_until(core.next_tick().into()));
    let mut link_change =
        std::pin::pin!(link_change(link.interface.clone(), link.index, link.speaker));
    loop {
        let mut holders = None;
        tokio::select! {
            // A flood of frames must not delay the plan or the timers.
            biased;
            changed = plan.changed() => {
                if changed.is_err() {
                    return Ok(Next::Stop);
                }
                current = Arc::clone(&plan.borrow_and_update());
                core.incumbency.known.clone_from(&incumbents.borrow());
                core.set(&current.wanted, Instant::now());
                if !link.fits(&current) {
                    return Ok(Next::Reopen);
                }
                link.join_groups(&current.wanted).map_err(|error| error.to_string())?;
            }
            () = &mut tick => {
                // An answer that waits in a queue must not count as missed.
                for frame in link.backlog() {
                    core.handle_frame(&frame.map_err(|error| error.to_string())?, Instant::now(), &mut out);
                }
                core.tick(Instant::now(), &mut out);
                holders = core.take_holders();
            }
            changed = &mut link_change => {
                return changed.map(|()| Next::Reopen).map_err(|error| error.to_string());
            }
            _ = check.tick() => {
                problem = link.problem(&current.wanted).or_else(|| core.incumbency.problem());
            }
            frame = link.receive() => {
                let frame = frame.map_err(|error| error.to_string())?;
                core.handle_frame(&frame, Instant::now(), &mut out);
            }
        }
        // One frame with an outdated MAC address would poison the neighbors' entry for this host.
        if !out.is_empty()
            && link.arp.mac().map_err(|error| error.to_string())? != Some(link.speaker.mac)
        {
            return Ok(Next::Reopen);
        }
        for frame in out.drain(..) {
            link.send(&frame).map_err(|error| error.to_string())?;
        }
        report.send_if_modified(|old| {
            let has_moved = holders.is_some_and(|holders| replace(&mut old.holders, holders));
            replace(&mut old.problem, problem.clone()) || has_moved
        });
        if tick.deadline() != core.next_tick().into() {
            tick.as_mut().reset(core.next_tick().into());
        }
    }
}

/// Replaces `old` and returns whether it differed, for [`watch::Sender::send_if_modified`].
pub fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
    let is_new = *old != new;
    if is_new {
        *old = new;
    }
    is_new
}

/// The link that addresses are announced on.
struct Link {
    interface: String,
    index: u32,
    speaker: Speaker,
    arp: PacketSocket,
    /// Open only while an announced address or a node's underlay address is IPv6.
    discovery: Option<PacketSocket>,
    groups: Groups,
}

#[derive(Debug, thiserror::Error)]
enum LinkFault {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Interfaces(#[from] overlay::error::Error),
    #[error("not an Ethernet interface")]
    NoEthernet,
    #[error(transparent)]
    Socket(#[from] io::Error),
}

impl Link {
    fn open(interface: &str, wanted: &Wanted) -> Result<Self, LinkFault> {
        let (index, speaker) = describe(interface)?;
        let discovery =
            needs_discovery(wanted).then(|| PacketSocket::discovery(index)).transpose()?;
        Ok(Self {
            interface: interface.to_owned(),
            index,
            speaker,
            arp: PacketSocket::arp(index)?,
            discovery,
            groups: Groups::default(),
        })
    }

    fn join_groups(&mut self, wanted: &Wanted) -> io::Result<()> {
        let groups = v6_addresses(wanted).map(frames::solicited_node_group);
        self.groups.set(self.index, groups.collect())
    }

    /// Describes a setting with which the host drops the traffic that the announcements attract.
    fn problem(&self, wanted: &Wanted) -> Option<String> {
        let (interface, first) = (&self.interface, wanted.addresses.keys().next()?);
        // The kernel treats the loose mode like the strict one on an interface without addresses.
        let is_filtered =
            self.speaker.v4.is_none() && effective_sysctl(interface, "rp_filter") != 0;
        (first.is_ipv4() && is_filtered).then(|| {
            format!(
                "rp_filter drops the traffic for {first}, because {interface} has no IPv4 address. \
                 Add one, or set rp_filter=0 for `all` and for {interface}"
            )
        })
    }

    /// Whether the open sockets also match `plan`.
    fn fits(&self, plan: &Plan) -> bool {
        plan.interface.as_ref() == Some(&self.interface)
            && needs_discovery(&plan.wanted) == self.discovery.is_some()
    }

    async fn receive(&self) -> io::Result<Vec<u8>> {
        match &self.discovery {
            None => self.arp.receive().await,
            Some(discovery) => tokio::select! {
                frame = self.arp.receive() => frame,
                frame = discovery.receive() => frame,
            },
        }
    }

    /// Iterates over the frames that have already arrived.
    fn backlog(&self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        let sockets = [&self.arp].into_iter().chain(&self.discovery);
        sockets.flat_map(|socket| {
            std::iter::from_fn(|| socket.try_receive().transpose()).take(BACKLOG_MAX)
        })
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        // A packet socket can send frames of any EtherType.
        self.arp.send(frame)
    }
}

/// Waits until `interface` has another index or other addresses.
///
/// Reading them waits for the kernel's global RTNL lock, which a busy host can hold for seconds. It
/// takes another thread, so that probes are answered meanwhile.
async fn link_change(interface: String, index: u32, speaker: Speaker) -> Result<(), LinkFault> {
    loop {
        sleep(LINK_CHECK).await;
        let interface = interface.clone();
        let found =
            run_blocking(move || describe(&interface)).await.map_err(io::Error::other)??;
        if found != (index, speaker) {
            return Ok(());
        }
    }
}

/// Reads the index and the addresses of `interface`.
fn describe(interface: &str) -> Result<(u32, Speaker), LinkFault> {
    let found = Netlink::open()?.link(interface)?;
    let all = interfaces()?;
    let own = all.iter().filter(|address| address.interface == interface);
    let own: Vec<IpAddr> = own.map(|address| address.address).collect();
    let v4 = own.iter().find_map(|address| match address {
        IpAddr::V4(v4) => Some(*v4),
        IpAddr::V6(_) => None,
    });
    let v6 = own.iter().find_map(|address| match address {
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some(*v6),
        IpAddr::V6(_) | IpAddr::V4(_) => None,
    });
    let mac = Mac(found.mac.ok_or(LinkFault::NoEthernet)?);
    Ok((found.index, Speaker { mac, v4, v6 }))
}

fn needs_discovery(wanted: &Wanted) -> bool {
    wanted.addresses.keys().chain(wanted.nodes.values()).any(IpAddr::is_ipv6)
}

fn v6_addresses(wanted: &Wanted) -> impl Iterator<Item = Ipv6Addr> {
    wanted.addresses.keys().filter_map(|address| match address {
        IpAddr::V6(v6) => Some(*v6),
        IpAddr::V4(_) => None,
    })
}
