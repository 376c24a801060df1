//! The proxy for Ingress and Gateway API. It is internal to Weft, and its interface may change.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`message`] | HTTP messages and their HTTP/1 encoding |
//! | [`routing`] | the route table and the decisions for a request |
//! | [`translate`] | the objects of both APIs, compiled into that table |
//! | [`live`], [`sockets`] | the current table, and its listening sockets |
//! | [`server`] | connections, requests and backends |
//! | [`report`], [`explain`] | `weft ingress check`, `list` and `explain --url` |

pub mod explain;
pub mod live;
mod message;
pub mod report;
mod routing;
pub mod server;
pub mod sockets;
pub mod translate;

pub use self::routing::port::Port;
pub use self::routing::table::Table;

/// Passes `input` to the parsers of network data, for fuzzing. Panics if an invariant is broken.
pub fn check_parsers(input: &[u8]) {
    message::check::check_parsers(input);
    routing::ext_auth::check_parser(input);
}
