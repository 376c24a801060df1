//! Packet-level integration tests in a Weft lab. This crate runs the installed `weft`, and needs no root.
//!
//! ```no_run
//! use weft_test::{Lab, Pattern};
//!
//! # fn main() -> weft_test::Result<()> {
//! let lab = Lab::from_file("tests/lab.toml")?;
//! let _listener = lab.pod("b")?.listen(80)?;
//! let mut wire = lab.pod("b")?.tap()?;
//!
//! let fault = lab.link("b", "a").only("tcp port 80").loss(1.0).first(1).apply()?;
//! lab.pod("a")?.connect("b:80")?;
//!
//! wire.expect(&Pattern::tcp().flags("SA"))?;
//! wire.expect(&Pattern::tcp().flags("SA"))?;
//! assert_eq!(fault.counters()?.dropped, 1);
//! # Ok(())
//! # }
//! ```

mod connection;
mod error;
mod fault;
mod lab;
mod packet;
mod place;
mod tap;

pub use error::{Error, Result};
pub use fault::{Counters, Fault, Link};
pub use lab::Lab;
pub use packet::{Packet, Pattern};
pub use place::Place;
pub use tap::{Sent, Tap};
pub use {etherparse, socket2};
