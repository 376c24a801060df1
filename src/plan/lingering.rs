//! A set whose members stay for a while after they were last seen.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Each member has the time since which it is gone, if it is.
#[derive(Debug, Clone)]
pub(crate) struct Lingering<K>(BTreeMap<K, Option<Instant>>);

impl<K> Default for Lingering<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Copy> Lingering<K> {
    /// Notes the `present` members, and drops those that have been gone for `linger`.
    pub(crate) fn follow(
        &mut self,
        present: impl IntoIterator<Item = K>,
        linger: Duration,
        now: Instant,
    ) {
        self.0.retain(|_, gone| now < *gone.get_or_insert(now) + linger);
        self.0.extend(present.into_iter().map(|key| (key, None)));
    }

    /// Counts the selected members as present in the last [`Lingering::follow`].
    pub(crate) fn renew(&mut self, is_selected: impl Fn(&K) -> bool) {
        let selected = self.0.iter_mut().filter(|(key, _)| is_selected(key));
        selected.for_each(|(_, gone)| *gone = None);
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| keeps(key));
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = K> {
        self.0.keys().copied()
    }

    /// Iterates over the members that only linger.
    pub(crate) fn gone(&self) -> impl Iterator<Item = K> {
        self.0.iter().filter_map(|(key, gone)| gone.and(Some(*key)))
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }
}

impl<K: Ord> FromIterator<K> for Lingering<K> {
    fn from_iter<I: IntoIterator<Item = K>>(present: I) -> Self {
        Self(present.into_iter().map(|key| (key, None)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::epoch;

    #[test]
    fn a_member_stays_for_its_time_from_when_it_was_first_missed() {
        let linger = Duration::from_secs(5);
        let start = epoch();
        let mut set = Lingering::from_iter([1, 2]);
        let mut gone_at = |seconds, present: &[u8]| {
            set.follow(present.iter().copied(), linger, start + Duration::from_secs(seconds));
            Vec::from_iter(set.gone())
        };

        assert_eq!(gone_at(100, &[1]), [2]);
        assert_eq!(gone_at(104, &[]), [1, 2]);
        assert_eq!(gone_at(105, &[]), [1]);
        assert!(gone_at(106, &[1]).is_empty());
        assert_eq!(gone_at(200, &[]), [1]);
    }
}
