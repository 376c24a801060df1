//! The verdict map: the connections that policies allow, without their source port.
//!
//! The programs ask for a verdict when they lack it, so the first connection between two ends goes to the
//! switch, unless neither has rules for its role. Denials are not stored, because the switch counts and reports each.

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::offset_of;
use std::net::IpAddr;

use anyhow::Result;
use aya::maps::lpm_trie::Key;
use aya::maps::{LpmTrie, MapData};
use ipnetwork::IpNetwork;
use plan::outputs::kernel::View;
use vswitch::flows::FlowProtocol;
use vswitch::pipeline::cache::verdicts::{Attempt, Basis};
use vswitch::pipeline::cache::{Checker, zones};
use vswitch::policy::Direction;
use vswitch::tables::EgressPath;
use vswitch::wire::tcp;

use super::abi::{self, Address, Question, form, grant};
use super::capacities::Capacities;

/// Maximum number of endpoints that are listed as accepting every client.
const UNGUARDED_MAX: usize = 131_072;

/// The form of a verdict that lets all routed clients reach all ports of another node's pod.
const OPEN_TO_ROUTED_CLIENTS: u8 = form::FOR_ROUTED_CLIENT | form::UNGUARDED;

#[derive(Debug)]
pub(super) struct Verdicts {
    map: LpmTrie<MapData, Question, u8>,
    /// By subject, oldest first.
    learned: HashMap<Address, VecDeque<Learned>>,
    learned_count: usize,
    /// Beyond this number of verdicts, the pod with the most loses its oldest.
    learned_max: usize,
    unguarded: HashSet<IpAddr>,
    /// The roles in which local pods with a policy have no rules.
    free: HashSet<Question>,
    /// Whether the fields match the map, which they do not at first and after an error.
    is_read: bool,
}

/// A question whose answer is in the map.
#[derive(Debug)]
struct Learned {
    question: Question,
    answer: Answer,
    basis: Basis,
}

impl Learned {
    fn key(&self) -> Key<Question> {
        Key::new(self.answer.key_len, self.question)
    }
}

#[derive(Debug, Clone, Copy)]
struct Answer {
    key_len: u32,
    /// One of [`grant`].
    grant: u8,
}

/// Returns the length of a key that covers the prefix `peers`.
fn key_len(peers: IpNetwork) -> u32 {
    const BITS_BEFORE_PEER: u32 = 160;
    const { assert!(offset_of!(Question, peer) * 8 == BITS_BEFORE_PEER as usize) };
    BITS_BEFORE_PEER + abi::key(peers).prefix_len()
}

fn unguarded_key(pod: IpAddr) -> Key<Question> {
    whole_key(about(pod, form::UNGUARDED))
}

/// Returns a question that concerns all peers of `pod`.
fn about(pod: IpAddr, form: u8) -> Question {
    Question { subject: abi::address(pod), form, ..Question::default() }
}

fn whole_key(question: Question) -> Key<Question> {
    Key::new(key_len(abi::ip(question.subject).into()), question)
}

fn free_roles(checker: &Checker<'_>) -> HashSet<Question> {
    let roles = [(Direction::Egress, form::FREE_CLIENT), (Direction::Ingress, form::FREE_SERVER)];
    let gated = checker.tables.ports().filter(|(ix, _)| checker.tables.is_gated(*ix));

    let mut free = HashSet::new();
    for &pod in gated.flat_map(|(_, port)| &port.addresses) {
        let own = roles.into_iter().filter(|(direction, _)| checker.is_free(pod, *direction));
        free.extend(own.map(|(_, form)| about(pod, form)));
    }
    free
}

/// Whether all clients may reach another node's `pod` through this one, with any protocol.
fn is_open(checker: &Checker<'_>, pod: IpAddr) -> bool {
    checker.is_unguarded(pod) && !checker.tables.has_egress_rules(pod)
}

/// Returns `None` if the answer is no.
fn answer(
    view: &View,
    checker: &Checker<'_>,
    question: &Question,
    basis: &mut Basis,
) -> Option<Answer> {
    let (subject, peer) = (abi::ip(question.subject), abi::ip(question.peer));
    let has = |form| question.form & form != 0;
    let (client, endpoint) = if has(form::TO_OUTSIDE) { (subject, peer) } else { (peer, subject) };
    // A datagram for such a pod may be a reply to the egress address that this node holds.
    let may_be_reply = has(form::FOR_ROUTED_CLIENT) && question.protocol != tcp::PROTOCOL;
    if may_be_reply && checker.tables.has_egress_rules(endpoint) {
        return None;
    }

    if question.form == OPEN_TO_ROUTED_CLIENTS {
        let is_open = is_open(checker, subject) && zones::is_end(checker.tables, subject);
        return is_open
            .then(|| Answer { key_len: key_len(subject.into()), grant: grant::ORDINARY });
    }

    let attempt = Attempt {
        client,
        endpoint: (endpoint, u16::from_be_bytes(question.port)),
        protocol: if question.protocol == tcp::PROTOCOL {
            FlowProtocol::Tcp
        } else {
            FlowProtocol::Udp
        },
        is_translated: has(form::TRANSLATED_FOR_PEER),
        is_masqueraded: has(form::MASQUERADED),
    };
    let peers = if has(form::TO_OUTSIDE) {
        checker.scope(subject, Direction::Egress, peer)
    } else if has(form::FROM_OUTSIDE) {
        checker.scope(subject, Direction::Ingress, peer)
    } else {
        peer.into()
    };
    let is_allowed = checker.would_allow(&attempt, basis)
        || [subject, peer]
            .into_iter()
            .any(|end| view.is_unknown(end) && checker.still_allows(&attempt, end, basis));

    let grant = if is_allowed {
        grant::ORDINARY
    } else if checker.would_allow_egress(&attempt, basis)? == EgressPath::Host {
        grant::WITH_OWN_HOST
    } else {
        grant::WITH_HOLDER
    };
    Some(Answer { key_len: key_len(peers), grant })
}

impl Verdicts {
    pub(super) fn new(map: LpmTrie<MapData, Question, u8>, capacities: Capacities) -> Self {
        Self {
            map,
            learned: HashMap::new(),
            learned_count: 0,
            learned_max: capacities.verdicts as usize,
            unguarded: HashSet::new(),
            free: HashSet::new(),
            is_read: false,
        }
    }

    /// Stores the answer to a question of the programs, if it is yes.
    pub(super) fn learn(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        question: Question,
    ) -> Result<()> {
        let subject = abi::ip(question.subject);
        let is_open = question.form & form::FOR_ROUTED_CLIENT != 0 && is_open(checker, subject);
        let question = if is_open { about(subject, OPEN_TO_ROUTED_CLIENTS) } else { question };

        let mut basis = Basis::default();
        let Some(answer) = answer(view, checker, &question, &mut basis) else { return Ok(()) };
        let new = Learned { question, answer, basis };
        let key = new.key();
        if !self.is_read || self.map.get(&key, 0).is_ok() {
            return Ok(());
        }
        self.is_read = false;
        if self.learned_count >= self.learned_max {
            let heaviest = self.learned.values_mut().max_by_key(|questions| questions.len());
            if let Some(oldest) = heaviest.and_then(VecDeque::pop_front) {
                self.map.remove(&oldest.key())?;
                self.learned_count -= 1;
            }
        }
        self.map.insert(&key, answer.grant, 0)?;
        self.learned.entry(question.subject).or_default().push_back(new);
        self.learned_count += 1;
        self.is_read = true;
        Ok(())
    }

    /// Removes the verdicts that no longer hold, and lists the `exposed` endpoints that need none.
    pub(super) fn update(
        &mut self,
        view: &View,
        checker: &Checker<'_>,
        exposed: &HashSet<IpAddr>,
    ) -> Result<()> {
        if !std::mem::take(&mut self.is_read) {
            self.read()?;
        }
        let mut revoked = Vec::new();
        self.learned.retain(|_, questions| {
            questions.retain_mut(|old| {
                let new = answer(view, checker, &old.question, &mut old.basis);
                let holds = new.is_some_and(|new| {
                    new.key_len <= old.answer.key_len && new.grant == old.answer.grant
                });
                revoked.extend((!holds).then(|| old.key()));
                holds
            });
            !questions.is_empty()
        });
        self.learned_count = self.learned.values().map(VecDeque::len).sum();
        // After a restart, a pod may be unknown, or not yet be an endpoint.
        let is_incomplete = checker.tables.is_incomplete();
        let stays = |pod: &IpAddr| {
            (is_incomplete && checker.tables.policies().subject(*pod).is_none())
                || ((is_incomplete || exposed.contains(pod)) && is_open(checker, *pod))
        };
        revoked.extend(self.unguarded.extract_if(|pod| !stays(pod)).map(unguarded_key));
        let free = free_roles(checker);
        revoked.extend(self.free.difference(&free).copied().map(whole_key));
        revoked.iter().try_for_each(|key| self.map.remove(key))?;

        for role in free.difference(&self.free) {
            self.map.insert(&whole_key(*role), grant::ORDINARY, 0)?;
        }
        self.free = free;

        for pod in exposed {
            if self.unguarded.len() < UNGUARDED_MAX
                && is_open(checker, *pod)
                && self.unguarded.insert(*pod)
            {
                self.map.insert(&unguarded_key(*pod), grant::ORDINARY, 0)?;
            }
        }
        self.is_read = true;
        Ok(())
    }

    fn read(&mut self) -> Result<()> {
        self.learned.clear();
        self.unguarded.clear();
        self.free.clear();

        for entry in self.map.iter() {
            let (key, grant) = entry?;
            let question = key.data();
            if question.form == form::UNGUARDED {
                self.unguarded.insert(abi::ip(question.subject));
            } else if [form::FREE_CLIENT, form::FREE_SERVER].contains(&question.form) {
                self.free.insert(question);
            } else {
                let answer = Answer { key_len: key.prefix_len(), grant };
                let inherited = Learned { question, answer, basis: Basis::INHERITED };
                self.learned.entry(question.subject).or_default().push_back(inherited);
            }
        }
        Ok(())
    }
}
