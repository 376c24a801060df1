//! Workloads shared by the criterion benchmarks in the parent directory and the instruction counts
//! in `tests/bench/instructions/`.
//!
//! | module | measures |
//! |---|---|
//! | [`pipeline`] | parsing, and `Switch::forward` in each direction |
//! | [`offload`] | segmentation and coalescing |
//! | [`checksum`] | checksums |
//! | [`tables`] | route lookups |
//! | [`service`] | `Switch::forward` with Services |
//! | [`policy`] | `Switch::forward` with policies |
//! | [`scale`] | `Switch::forward` as nodes, pods and flows grow |

#![allow(dead_code, unreachable_pub, reason = "each benchmark uses a part")]
#![allow(clippy::unwrap_used, reason = "a benchmark that cannot be set up must stop")]

pub mod checksum;
pub mod node;
pub mod offload;
pub mod packet;
pub mod pipeline;
pub mod policy;
pub mod scale;
pub mod service;
pub mod tables;

/// A repeatable unit of benchmark work.
pub trait Round {
    /// Prepares the next round. Not measured.
    fn prepare(&mut self);

    /// Runs the measured work. Panics if the result is wrong.
    fn run(&mut self);
}

/// A named benchmark and the size of its [`Round`].
pub struct Workload {
    /// `group/what`, or `group/what/number` for workloads that differ only in a parameter.
    pub name: String,
    /// Number of frames, packets, sums or lookups per round. The cost is divided by this.
    pub units: u64,
    /// Number of rounds needed to cover all of the workload's inputs.
    pub rounds: u64,
    make: Box<dyn Fn() -> Box<dyn Round> + Sync>,
}

impl Workload {
    /// Creates a workload whose rounds are all the same.
    pub fn new<R: Round + 'static>(
        name: impl Into<String>,
        units: usize,
        make: impl Fn() -> R + Sync + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            units: units as u64,
            rounds: 8,
            make: Box::new(move || Box::new(make())),
        }
    }

    /// Builds the workload and runs two warm-up rounds to exclude one-time costs.
    pub fn warm(&self) -> Box<dyn Round> {
        let mut round = (self.make)();
        for _ in 0..2 {
            round.prepare();
            round.run();
        }
        round
    }
}

/// How the cost of a `scale` workload grows from its smallest number to its largest.
#[derive(Debug, Clone, PartialEq)]
pub struct Growth {
    /// The workloads' name without the number.
    pub what: String,
    /// The smallest number, and the cost of a unit.
    pub from: (u64, f64),
    /// The largest number, and the cost of a unit.
    pub to: (u64, f64),
}

impl Growth {
    /// The largest ratio of `to` to `from` that counts as flat.
    pub const MAX: f64 = 1.10;

    /// Computes the growths from pairs of workload name and unit cost.
    pub fn all<'a>(costs: impl IntoIterator<Item = (&'a str, f64)>) -> Vec<Self> {
        let mut growths: Vec<Self> = Vec::new();
        for (name, cost) in costs {
            let Some((what, number)) =
                name.strip_prefix("scale/").and_then(|name| name.rsplit_once('/'))
            else {
                continue;
            };
            let point = (number.parse().unwrap(), cost);
            match growths.iter_mut().find(|growth| growth.what == what) {
                Some(growth) if point.0 < growth.from.0 => growth.from = point,
                Some(growth) if point.0 > growth.to.0 => growth.to = point,
                Some(_) => {}
                None => growths.push(Self { what: what.to_owned(), from: point, to: point }),
            }
        }
        growths.retain(|growth| growth.from.0 != growth.to.0);
        growths
    }

    /// The unit cost at the largest number divided by that at the smallest.
    pub fn ratio(&self) -> f64 {
        self.to.1 / self.from.1
    }
}
