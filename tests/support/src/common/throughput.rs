//! Compares the throughput of TCP streams for a benchmark.

use std::net::IpAddr;
use std::time::Duration;

use lab::Namespace;
use lab::probe::{Amount, Transfer};

use super::spread;

const ROUND: Duration = Duration::from_millis(700);

/// A client, a server and the server's address.
pub type Stream = (Namespace, Namespace, IpAddr);

/// Measures two streams in turn. Returns a line with their medians in Gbit/s, and the median and the range of their ratio.
pub fn compare(streams: [&Stream; 2], rounds: usize) -> String {
    alternate(rounds, |ix| gbit_per_s(streams[ix]))
}

/// The same for any measurement of the subjects 0 and 1.
pub fn alternate(rounds: usize, measure: impl Fn(usize) -> f64) -> String {
    let rounds = Vec::from_iter((0..rounds).map(|round| {
        let mut values = [0.0; 2];
        for ix in [round % 2, 1 - round % 2] {
            values[ix] = measure(ix);
        }
        values
    }));
    let [first, second] = [0, 1].map(|ix| spread(rounds.iter().map(|values| values[ix]))[1]);
    let [min, ratio, max] = spread(rounds.iter().map(|[first, second]| second / first));
    format!("{first:>6.2}{second:>6.2}{ratio:>6.2} [{min:.2}, {max:.2}]")
}

fn gbit_per_s((client, server, address): &Stream) -> f64 {
    let transfer = Transfer { amount: Amount::For(ROUND), verify: false };
    transfer.run(client, server, *address).unwrap().bits_per_s() / 1e9
}
