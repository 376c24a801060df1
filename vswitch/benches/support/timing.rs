//! Runs workloads with criterion. One iteration is one unit (a frame, packet, sum or lookup), so
//! times are per unit and throughput is in units per second.

use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};

use super::support::{Round, Workload};

/// Minimum number of units for a meaningful sample.
const UNITS_MIN: u64 = 10_000;

/// Measures the workloads. Returns the minimum time per unit, in ns, of those that ran long enough.
pub(crate) fn run(criterion: &mut Criterion, workloads: &[Workload]) -> Vec<(String, f64)> {
    let mut costs = Vec::new();
    for workload in workloads {
        let mut least = f64::INFINITY;
        let (group, id) = workload.name.split_once('/').expect("a name is group/what");
        let mut group = criterion.benchmark_group(group);
        group.throughput(Throughput::Elements(1));
        group.bench_function(id, |bencher| {
            let mut round = workload.warm();
            bencher.iter_custom(|units| {
                let time = time_of(&mut *round, workload.units, units);
                if units >= UNITS_MIN {
                    least = least.min(time.as_secs_f64() * 1e9 / units as f64);
                }
                time
            });
        });
        group.finish();
        if least.is_finite() {
            costs.push((workload.name.clone(), least));
        }
    }
    costs
}

/// Measures the time for `units` units by running whole rounds of `units_per_round` and scaling the
/// result.
fn time_of(round: &mut dyn Round, units_per_round: u64, units: u64) -> Duration {
    let rounds = units.div_ceil(units_per_round);
    let mut total = Duration::ZERO;
    for _ in 0..rounds {
        round.prepare();
        let start = Instant::now();
        round.run();
        total += start.elapsed();
    }
    total.mul_f64(units as f64 / (rounds * units_per_round) as f64)
}
