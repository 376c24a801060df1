//! Deterministic allocation of numbers from a fixed range, without coordination between nodes.
//!
//! Requests for a specific number are served first. If several claimants request the same number,
//! the one that holds it or else the first by name gets it. The remaining claimants, in name order,
//! each take the first free number in a probe sequence derived from a hash of the name. The result
//! therefore depends only on the current set of claimants, not on arrival order or history.
//!
//! [`Pool`] maintains this assignment incrementally. A new claimant displaces any holder that sorts
//! after it, and a released number goes to the first claimant by name that prefers it. All numbers
//! rank claimants in the same order, so the assignment is unique.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

/// The allocatable numbers, `0..len`.
#[derive(Debug, Clone)]
pub(crate) struct Space {
    len: u64,
    /// Size of the low band, which is allocated last because users pick static values from it.
    low: u64,
    /// Numbers that are only allocated on explicit request.
    reserved: BTreeSet<u64>,
}

impl Space {
    /// # Panics
    /// When `low` is not less than `len`.
    pub(crate) fn new(len: u64, low: u64, reserved: impl IntoIterator<Item = u64>) -> Self {
        assert!(low < len, "the low band must be smaller than the space");
        let reserved = reserved.into_iter().filter(|number| *number < len).collect();
        Self { len, low, reserved }
    }
}

/// The start and step of a claimant's probe sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sequence {
    start: u64,
    step: u64,
}

impl Sequence {
    /// Derives the sequence for `name`: double hashing above the low band, then the low band in
    /// order.
    fn new(space: &Space, name: &str) -> Self {
        let upper = space.len - space.low;
        let start = scatter(fnv1a(name.as_bytes())) % upper;
        let mut step =
            1 + scatter(fnv1a(name.as_bytes()) ^ u64::MAX) % upper.max(2).saturating_sub(1);
        // The step must be coprime to the size for the sequence to visit every number.
        while gcd(step, upper) != 1 {
            step = step % upper + 1;
        }
        Self { start, step }
    }

    fn number(self, space: &Space, attempt: u64) -> Option<u64> {
        let upper = space.len - space.low;
        if attempt < upper {
            let offset = u128::from(self.start) + u128::from(attempt) * u128::from(self.step);
            let offset = u64::try_from(offset % u128::from(upper)).unwrap_or(0);
            return Some(space.low + offset);
        }
        Some(attempt - upper).filter(|number| *number < space.low)
    }
}

/// Returns every number of `space`, in the order in which the claimant `name` tries them.
pub(super) fn preferences<'a>(space: &'a Space, name: &str) -> impl Iterator<Item = u64> + use<'a> {
    let sequence = Sequence::new(space, name);
    (0..).map_while(move |attempt| sequence.number(space, attempt))
}

#[derive(Debug, Clone, Copy)]
enum Claim {
    /// Requests this specific number.
    Fixed(u64),
    /// Accepts any number, and holds the one at position `attempt` of its sequence.
    Any { sequence: Sequence, attempt: u64 },
    /// Accepts any number, but none is free.
    Exhausted { sequence: Sequence },
}

/// The result of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome<C> {
    /// The claimant holds this number.
    Has(u64),
    /// Another claimant requested the same number and takes precedence.
    Taken { by: C },
    /// All numbers are in use.
    Exhausted,
}

/// An allocator that implements the rule in the module documentation.
#[derive(Debug, Clone)]
pub(crate) struct Pool<C> {
    space: Space,
    claims: BTreeMap<C, Claim>,
    /// The claimants that explicitly request each number.
    fixed: BTreeMap<u64, BTreeSet<C>>,
    /// Those of them that have been given their number before.
    holding: BTreeSet<C>,
    /// The holder of each dynamically allocated number.
    taken: BTreeMap<u64, C>,
    takers: BTreeSet<C>,
    /// The claimants that prefer each number to the one they hold.
    passed: BTreeMap<u64, BTreeSet<C>>,
    exhausted: BTreeSet<C>,
    changed: BTreeSet<C>,
}

impl<C: Ord + Clone> Pool<C> {
    pub(crate) fn new(space: Space) -> Self {
        Self {
            space,
            claims: BTreeMap::new(),
            fixed: BTreeMap::new(),
            holding: BTreeSet::new(),
            taken: BTreeMap::new(),
            takers: BTreeSet::new(),
            passed: BTreeMap::new(),
            exhausted: BTreeSet::new(),
            changed: BTreeSet::new(),
        }
    }

    /// Requests a specific number, which must be within the space.
    pub(crate) fn claim(&mut self, claimant: C, number: u64) {
        debug_assert!(number < self.space.len);
        if let Some(Claim::Fixed(before)) = self.claims.get(&claimant)
            && *before == number
            && !self.holding.contains(&claimant)
        {
            return;
        }
        self.release(&claimant);
        self.claims.insert(claimant.clone(), Claim::Fixed(number));
        let claimants = self.fixed.entry(number).or_default();
        self.changed.extend(claimants.iter().cloned());
        self.changed.insert(claimant.clone());
        claimants.insert(claimant);
        if let Some(displaced) = self.taken.remove(&number) {
            self.pass_on(displaced, number);
        }
    }

    /// Like [`Self::claim`], but takes precedence over the other requests for the number.
    pub(crate) fn hold(&mut self, claimant: C, number: u64) {
        let is_same =
            matches!(self.claims.get(&claimant), Some(Claim::Fixed(before)) if *before == number);
        if !is_same {
            self.claim(claimant.clone(), number);
        }
        if self.holding.insert(claimant) {
            self.changed.extend(self.fixed.get(&number).into_iter().flatten().cloned());
        }
    }

    /// Requests any number, using the probe sequence of `name`.
    pub(crate) fn request(&mut self, claimant: C, name: &str) {
        let sequence = Sequence::new(&self.space, name);
        match self.claims.get(&claimant) {
            Some(Claim::Any { sequence: before, .. } | Claim::Exhausted { sequence: before })
                if *before == sequence =>
            {
                return;
            }
            Some(Claim::Fixed(_) | Claim::Any { .. } | Claim::Exhausted { .. }) | None => {}
        }
        self.release(&claimant);
        self.claims.insert(claimant.clone(), Claim::Any { sequence, attempt: 0 });
        self.place(claimant, 0);
    }

    /// Withdraws a claim.
    pub(crate) fn release(&mut self, claimant: &C) {
        let Some(claim) = self.claims.remove(claimant) else { return };
        self.changed.insert(claimant.clone());
        self.holding.remove(claimant);
        match claim {
            Claim::Fixed(number) => {
                let Some(claimants) = self.fixed.get_mut(&number) else { return };
                claimants.remove(claimant);
                self.changed.extend(claimants.iter().cloned());
                if claimants.is_empty() {
                    self.fixed.remove(&number);
                    self.vacate(number);
                }
            }
            Claim::Any { sequence, attempt } => {
                self.forget_passed(claimant, sequence, 0..attempt);
                self.takers.remove(claimant);
                if let Some(number) = sequence.number(&self.space, attempt) {
                    self.taken.remove(&number);
                    self.vacate(number);
                }
            }
            Claim::Exhausted { .. } => {
                self.exhausted.remove(claimant);
            }
        }
    }

    /// Returns the result of a claim, or `None` if there is no such claim.
    pub(crate) fn outcome(&self, claimant: &C) -> Option<Outcome<C>> {
        Some(match self.claims.get(claimant)? {
            Claim::Fixed(number) => match self
                .fixed
                .get(number)?
                .iter()
                .min_by_key(|one| !self.holding.contains(one))?
            {
                first if first == claimant => Outcome::Has(*number),
                first => Outcome::Taken { by: first.clone() },
            },
            Claim::Any { sequence, attempt } => {
                Outcome::Has(sequence.number(&self.space, *attempt)?)
            }
            Claim::Exhausted { .. } => Outcome::Exhausted,
        })
    }

    /// Returns the claimants whose outcome may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<C> {
        mem::take(&mut self.changed)
    }

    /// Returns the claimants from `first` onwards for as long as `same` holds.
    pub(crate) fn claims_from(&self, first: C, same: impl Fn(&C) -> bool) -> Vec<C> {
        self.claims
            .range(first..)
            .map(|(claimant, _)| claimant)
            .take_while(|c| same(c))
            .cloned()
            .collect()
    }

    /// Returns the count of numbers in use.
    pub(crate) fn used(&self) -> usize {
        self.taken.len() + self.fixed.len()
    }

    /// Allocates a number to `claimant`, then to each holder that is displaced in turn.
    fn place(&mut self, mut claimant: C, mut attempt: u64) {
        loop {
            self.changed.insert(claimant.clone());
            let sequence = match self.claims.get(&claimant) {
                Some(Claim::Any { sequence, .. } | Claim::Exhausted { sequence }) => *sequence,
                Some(Claim::Fixed(_)) | None => return,
            };
            // Skip the search if the pool is full and there is no holder to displace.
            let last = self.takers.last().is_none_or(|last| *last < claimant);
            let hopeless = last && self.is_full();
            let found = if hopeless { None } else { self.find(&claimant, sequence, attempt) };
            let Some((found, number)) = found else {
                let probed = if hopeless { attempt } else { self.space.len };
                self.forget_passed(&claimant, sequence, 0..probed);
                self.takers.remove(&claimant);
                self.exhausted.insert(claimant.clone());
                self.claims.insert(claimant, Claim::Exhausted { sequence });
                return;
            };
            self.claims.insert(claimant.clone(), Claim::Any { sequence, attempt: found });
            self.takers.insert(claimant.clone());
            let Some(displaced) = self.taken.insert(number, claimant) else { return };
            let Some(next) = self.passed_by(&displaced, number) else { return };
            (claimant, attempt) = (displaced, next);
        }
    }

    /// Finds the first number from `attempt` onwards that is free or whose holder sorts after
    /// `claimant`.
    fn find(&mut self, claimant: &C, sequence: Sequence, mut attempt: u64) -> Option<(u64, u64)> {
        loop {
            let number = sequence.number(&self.space, attempt)?;
            let requested = self.fixed.contains_key(&number);
            let taken = self.taken.get(&number).is_some_and(|taker| taker < claimant);
            if !self.space.reserved.contains(&number) {
                if !requested && !taken {
                    return Some((attempt, number));
                }
                self.passed.entry(number).or_default().insert(claimant.clone());
            }
            attempt += 1;
        }
    }

    /// Allocates a new number to the previous holder of `number`.
    fn pass_on(&mut self, displaced: C, number: u64) {
        if let Some(attempt) = self.passed_by(&displaced, number) {
            self.place(displaced, attempt);
        }
    }

    /// Records that `claimant` lost `number` and returns its next attempt.
    fn passed_by(&mut self, claimant: &C, number: u64) -> Option<u64> {
        let Some(Claim::Any { attempt, .. }) = self.claims.get(claimant) else { return None };
        self.passed.entry(number).or_default().insert(claimant.clone());
        Some(attempt + 1)
    }

    /// Reassigns a released number to the first claimant by name that prefers it, then repeats with
    /// the number which that claimant held.
    fn vacate(&mut self, mut number: u64) {
        loop {
            if self.fixed.contains_key(&number) || self.space.reserved.contains(&number) {
                return;
            }
            let passed = self.passed.get(&number).and_then(BTreeSet::first);
            let next = match (passed, self.exhausted.first()) {
                (Some(passed), Some(exhausted)) => passed.min(exhausted),
                (Some(one), None) | (None, Some(one)) => one,
                (None, None) => return,
            };
            let next = next.clone();
            self.changed.insert(next.clone());
            let (sequence, before) = match self.claims.get(&next) {
                Some(Claim::Any { sequence, attempt }) => (*sequence, Some(*attempt)),
                Some(Claim::Exhausted { sequence }) => (*sequence, None),
                Some(Claim::Fixed(_)) | None => return,
            };
            let mut attempt = 0;
            while sequence.number(&self.space, attempt) != Some(number) {
                if before.is_none()
                    && let Some(passed) = sequence.number(&self.space, attempt)
                    && !self.space.reserved.contains(&passed)
                {
                    self.passed.entry(passed).or_default().insert(next.clone());
                }
                attempt += 1;
            }
            self.claims.insert(next.clone(), Claim::Any { sequence, attempt });
            self.takers.insert(next.clone());
            self.taken.insert(number, next.clone());
            let Some(before) = before else {
                self.exhausted.remove(&next);
                return;
            };
            self.forget_passed(&next, sequence, attempt..before);
            let Some(left) = sequence.number(&self.space, before) else { return };
            self.taken.remove(&left);
            number = left;
        }
    }

    fn forget_passed(&mut self, claimant: &C, sequence: Sequence, attempts: std::ops::Range<u64>) {
        for attempt in attempts {
            let Some(number) = sequence.number(&self.space, attempt) else { return };
            if let Some(claimants) = self.passed.get_mut(&number) {
                claimants.remove(claimant);
                if claimants.is_empty() {
                    self.passed.remove(&number);
                }
            }
        }
    }

    fn is_full(&self) -> bool {
        let requested = self.fixed.keys().filter(|number| !self.space.reserved.contains(number));
        let free = self.space.len - self.space.reserved.len() as u64;
        // The exact count is only needed when the pool is nearly full.
        let used = (self.taken.len() + self.fixed.len()) as u64;
        used >= free && (self.taken.len() + requested.count()) as u64 >= free
    }
}

/// 64-bit FNV-1a. Unlike the standard library's hashers, it is stable across versions and
/// platforms.
pub(super) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The splitmix64 finalizer, needed because FNV mixes its upper bits poorly.
fn scatter(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A naive reference implementation of the allocation rule.
    fn reference(space: &Space, wants: &BTreeMap<u32, Option<u64>>) -> BTreeMap<u32, Outcome<u32>> {
        let mut outcomes = BTreeMap::new();
        let mut used: BTreeMap<u64, u32> = BTreeMap::new();
        for (claimant, number) in
            wants.iter().filter_map(|(claimant, want)| Some((*claimant, (*want)?)))
        {
            let first = *used.entry(number).or_insert(claimant);
            let has =
                if first == claimant { Outcome::Has(number) } else { Outcome::Taken { by: first } };
            outcomes.insert(claimant, has);
        }
        for claimant in
            wants.iter().filter(|(_, want)| want.is_none()).map(|(claimant, _)| *claimant)
        {
            let sequence = Sequence::new(space, &claimant.to_string());
            let mut numbers = (0..).map_while(|attempt| sequence.number(space, attempt));
            let free = numbers.find(|n| !used.contains_key(n) && !space.reserved.contains(n));
            let has = free.map_or(Outcome::Exhausted, |number| {
                used.insert(number, claimant);
                Outcome::Has(number)
            });
            outcomes.insert(claimant, has);
        }
        outcomes
    }

    proptest! {
        #[test]
        fn any_history_matches_reference(
            steps in prop::collection::vec((0_u32..24, prop::option::of(prop::option::of(0_u64..16))), 1..120),
            low in 0_u64..8,
            reserved in prop::collection::btree_set(0_u64..16, 0..3),
        ) {
            let space = Space::new(16, low, reserved);
            let mut pool = Pool::new(space.clone());
            let mut wants = BTreeMap::new();
            let mut reported: BTreeMap<u32, Outcome<u32>> = BTreeMap::new();
            for (claimant, want) in steps {
                match want {
                    None => {
                        pool.release(&claimant);
                        wants.remove(&claimant);
                    }
                    Some(Some(number)) => {
                        pool.claim(claimant, number);
                        wants.insert(claimant, Some(number));
                    }
                    Some(None) => {
                        pool.request(claimant, &claimant.to_string());
                        wants.insert(claimant, None);
                    }
                }
                for claimant in pool.take_changed() {
                    match pool.outcome(&claimant) {
                        Some(outcome) => reported.insert(claimant, outcome),
                        None => reported.remove(&claimant),
                    };
                }
                prop_assert_eq!(&reported, &reference(&space, &wants));
            }
        }
    }

    #[test]
    fn sequence_visits_every_number_once() {
        for (len, low) in [(1, 0), (2, 0), (2, 1), (3, 1), (16, 4), (254, 16), (2768, 86)] {
            let space = Space::new(len, low, []);
            for name in ["", "a", "default/web", "kube-system/kube-dns"] {
                let sequence = Sequence::new(&space, name);
                let numbers: Vec<u64> =
                    (0..).map_while(|attempt| sequence.number(&space, attempt)).collect();
                assert_eq!(numbers.len() as u64, len);
                assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len() as u64, len);
                assert!(numbers.iter().zip(low..len).all(|(number, _)| *number >= low));
            }
        }
    }

    /// Allocations must not change between Weft versions.
    #[test]
    fn sequences_are_stable() {
        let space = Space::new(1 << 20, 256, []);
        let first = |name| {
            let sequence = Sequence::new(&space, name);
            [0, 1].map(|attempt| sequence.number(&space, attempt).unwrap())
        };
        assert_eq!(first("default/web"), [125_478, 548_687]);
        assert_eq!(first("kube-system/kube-dns"), [817_155, 649_958]);
    }

    #[test]
    fn full_pool_rejects_cheaply() {
        let mut pool = Pool::new(Space::new(2768, 86, []));
        for claimant in 0..50_000_u32 {
            pool.request(claimant, &claimant.to_string());
        }
        assert_eq!(pool.used(), 2768);
        assert_eq!(
            pool.outcome(&2767).map(|outcome| matches!(outcome, Outcome::Has(_))),
            Some(true)
        );
        assert_eq!(pool.outcome(&2768), Some(Outcome::Exhausted));
        pool.release(&7);
        assert!(matches!(pool.outcome(&2768), Some(Outcome::Has(_))));
        assert_eq!(pool.outcome(&2769), Some(Outcome::Exhausted));
    }
}
