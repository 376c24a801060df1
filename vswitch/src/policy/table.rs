//! The table of pods and their rules, and its builder.

use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use rpds::HashTrieMapSync;
use serde::{Deserialize, Serialize};

use super::{BitSet, Direction, Policy, RuleSet, Tier};

/// The policy enforcement mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Enforcement {
    /// Policies are disabled. No objects are read, and pods are not blocked while they load.
    #[default]
    Off,
    /// Policies are enforced. All traffic of a local pod that is missing from the table is denied.
    On,
    /// Denied traffic is counted but forwarded.
    Audit,
}

/// How policy changes affect established flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Established {
    /// Re-evaluate each flow on its next packet in either direction, and block it if it is now
    /// denied.
    #[default]
    Recheck,
    /// Keep allowed flows until they end.
    Keep,
}

/// A pod and its rules.
#[derive(Debug, Clone)]
pub struct Subject {
    /// `namespace/name`.
    pub name: Arc<str>,
    /// The selectors that the pod matches, of all that are in use.
    pub selectors: Arc<BitSet>,
    /// Egress rules, if any.
    pub egress: Option<Arc<RuleSet>>,
    /// Ingress rules, if any.
    pub ingress: Option<Arc<RuleSet>>,
    /// Whether denials are only counted.
    pub audit: bool,
}

impl Subject {
    /// The rules for one direction.
    pub fn rules(&self, direction: Direction) -> Option<&RuleSet> {
        match direction {
            Direction::Egress => self.egress.as_deref(),
            Direction::Ingress => self.ingress.as_deref(),
        }
    }

    /// Whether the pod has any rules. Pods without rules skip policy evaluation.
    pub fn is_judged(&self) -> bool {
        self.egress.is_some() || self.ingress.is_some()
    }
}

/// All pods in the cluster and their rules. Immutable and shared between [`crate::tables::Tables`]
/// snapshots. Cloning is cheap, and an edit copies only the parts that change.
#[derive(Debug, Clone)]
pub struct PolicyTable {
    /// Changes whenever anything in the table does.
    generation: u64,
    enforcement: Enforcement,
    subjects: HashTrieMapSync<IpAddr, Arc<Subject>, RandomState>,
    policies: HashTrieMapSync<(Tier, Arc<str>), Arc<Policy>, RandomState>,
    dns_selectors: Arc<BitSet>,
}

impl PolicyTable {
    /// An empty table with enforcement off.
    pub fn off() -> Self {
        PolicyTableBuilder::new(Enforcement::Off).build(0)
    }

    /// Changes whenever anything in the table does.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The enforcement mode.
    pub fn enforcement(&self) -> Enforcement {
        self.enforcement
    }

    /// The pod that has this address.
    pub fn subject(&self, address: IpAddr) -> Option<&Arc<Subject>> {
        self.subjects.get(&address)
    }

    /// All pod addresses and their pods, in arbitrary order.
    pub fn subjects(&self) -> impl Iterator<Item = (IpAddr, &Arc<Subject>)> {
        self.subjects.iter().map(|(address, subject)| (*address, subject))
    }

    /// The selectors that a pod of CoreDNS would match. The nodes' DNS servers take its place.
    pub fn dns_selectors(&self) -> &BitSet {
        &self.dns_selectors
    }

    /// Number of pod addresses.
    pub fn len(&self) -> usize {
        self.subjects.size()
    }

    /// Whether the table has no pods.
    pub fn is_empty(&self) -> bool {
        self.subjects.is_empty()
    }

    /// All policies, including those that select no pod, sorted by tier and name.
    pub fn policies(&self) -> Vec<&Arc<Policy>> {
        let mut all: Vec<_> = self.policies.iter().collect();
        all.sort_unstable_by_key(|(key, _)| *key);
        all.into_iter().map(|(_, policy)| policy).collect()
    }

    /// Returns a builder that starts from this table and shares its unchanged parts.
    pub fn edit(&self) -> PolicyTableBuilder {
        PolicyTableBuilder { table: self.clone() }
    }
}

/// Builder for [`PolicyTable`].
#[derive(Debug)]
pub struct PolicyTableBuilder {
    table: PolicyTable,
}

impl PolicyTableBuilder {
    /// Creates a builder for an empty table.
    pub fn new(enforcement: Enforcement) -> Self {
        let subjects = HashTrieMapSync::new_with_hasher_and_ptr_kind(RandomState::default());
        let policies = HashTrieMapSync::new_with_hasher_and_ptr_kind(RandomState::default());
        let dns_selectors = Arc::default();
        Self {
            table: PolicyTable { generation: 0, enforcement, subjects, policies, dns_selectors },
        }
    }

    /// Sets [`PolicyTable::dns_selectors`].
    pub fn dns_selectors(&mut self, selectors: BitSet) -> &mut Self {
        self.table.dns_selectors = Arc::new(selectors);
        self
    }

    /// Sets the enforcement mode.
    pub fn enforcement(&mut self, enforcement: Enforcement) -> &mut Self {
        self.table.enforcement = enforcement;
        self
    }

    /// Assigns `address` to a pod, replacing any previous one. Use the same [`Subject`] for all of
    /// a pod's addresses.
    pub fn subject(&mut self, address: IpAddr, subject: Arc<Subject>) -> &mut Self {
        self.table.subjects.insert_mut(address, subject);
        self
    }

    /// Removes the entry for `address`.
    pub fn remove_subject(&mut self, address: IpAddr) -> &mut Self {
        self.table.subjects.remove_mut(&address);
        self
    }

    /// Registers a policy so that its counters can be listed. Enforcement uses only the subjects'
    /// rules.
    pub fn policy(&mut self, policy: Arc<Policy>) -> &mut Self {
        let key = (policy.name.tier(), Arc::from(policy.name.as_str()));
        self.table.policies.insert_mut(key, policy);
        self
    }

    /// Removes a policy.
    pub fn remove_policy(&mut self, tier: Tier, name: &str) -> &mut Self {
        self.table.policies.remove_mut(&(tier, Arc::from(name)));
        self
    }

    /// Builds the table. `generation` must differ from that of every earlier table with different
    /// contents.
    pub fn build(mut self, generation: u64) -> PolicyTable {
        self.table.generation = generation;
        self.table
    }
}
