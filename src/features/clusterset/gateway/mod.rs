//! A node that carries links: a port of its switch, and the conversation with the other clusters' gateways.
//!
//! ```text
//!  switch ─► sink ─► translate ─► encrypt ─► ┌────────────┐
//!  switch ◄─ source ◄─ check ◄─── decrypt ◄─ │ UDP socket │ ◄─► the other cluster's gateways
//!               └─► queues ─► Agent ───────► └────────────┘
//! ```
//!
//! A gateway keeps no connection state, so each packet may take either gateway of either cluster.

mod agent;
mod fetch;
mod packet;
mod port;
mod session;
mod shared;
mod wire;

pub use self::agent::{Agent, Command};
pub use self::port::{MAC, open};
pub use self::session::{Config, Event, LinkState};
pub use self::shared::{DropReason, Shared};
pub use self::wire::{Question, Verdict};
use crate::ranges::Ranges;

pub(crate) fn fuzz(input: &[u8], ranges: &Ranges) {
    let (mut fetcher, now) = (fetch::Fetcher::default(), std::time::Instant::now());
    let mut rest = input;
    while let Ok((message, following)) = postcard::take_from_bytes::<wire::Message>(rest) {
        if let wire::Message::Part(part) = message {
            fetcher.requests(1, &[0; crate::catalog::SHARDS as usize], now);
            fetcher.receive(part, now);
        }
        rest = following;
    }
    let _rejected = packet::inbound(&mut input.to_vec(), ranges, |_| packet::Target::Pod);
}

#[cfg(test)]
mod tests;
