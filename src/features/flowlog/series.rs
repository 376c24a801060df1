//! Counts over the last week, at a resolution that falls with their age.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

pub(crate) const WEEK_S: i64 = 7 * 86_400;

/// The width of the buckets up to each age, in seconds. That makes at most 28 buckets.
const WIDTHS: [(i64, i64); 4] = [(300, 60), (3600, 600), (86_400, 4 * 3600), (WEEK_S, 86_400)];

/// Each bucket has the Unix time of its latest addition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Series<T>(Vec<(i64, T)>);

impl<T: Copy + Default + AddAssign> Series<T> {
    pub(crate) fn add(&mut self, value: T, now_s: i64) {
        match self.0.last_mut() {
            // This includes a clock that was set back.
            Some((last_s, sum)) if *last_s / 60 >= now_s / 60 => {
                *last_s = now_s;
                *sum += value;
            }
            Some(_) | None => {
                self.compact(now_s);
                self.0.reserve_exact(1);
                self.0.push((now_s, value));
            }
        }
    }

    fn compact(&mut self, now_s: i64) {
        self.0.retain(|(last_s, _)| now_s.saturating_sub(*last_s) <= WEEK_S);
        self.0.dedup_by(|(later_s, value), (last_s, sum)| {
            let width = WIDTHS.iter().find(|(age_s, _)| now_s.saturating_sub(*later_s) <= *age_s);
            let is_same = width.is_some_and(|(_, width_s)| *last_s / width_s >= *later_s / width_s);
            if is_same {
                *last_s = *later_s;
                *sum += *value;
            }
            is_same
        });
    }

    /// Returns the sum of the buckets that reach into the time from `start_s`.
    pub(crate) fn since(&self, start_s: i64) -> T {
        let mut sum = T::default();
        self.0.iter().filter(|(last_s, _)| *last_s >= start_s).for_each(|(_, value)| sum += *value);
        sum
    }

    pub(crate) fn last_s(&self) -> i64 {
        self.0.last().map_or(i64::MIN, |(last_s, _)| *last_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_has_all_its_counts_and_at_most_one_bucket_more() {
        let mut series = Series::default();
        for now_s in (0..2 * WEEK_S).step_by(60) {
            series.add(60, now_s);
            assert!(series.0.len() <= 28, "{series:?}");
            for (age_s, width_s) in WIDTHS.into_iter().filter(|_| now_s > WEEK_S) {
                assert!((age_s..=age_s + width_s).contains(&series.since(now_s - age_s)));
            }
        }
    }
}
