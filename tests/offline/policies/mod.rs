//! Network policies from manifests to verdicts.

mod random;
mod reference;
mod scale;
mod sentences;

use test_support::cpu_time;
