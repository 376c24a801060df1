//! The Ingress controller's HTTP proxy. It is internal to Weft, and its interface may change.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`message`] | HTTP messages and their HTTP/1 encoding |
//! | [`routing`] | the route table and the decisions for a request |
//! | [`translate`] | Ingress objects and annotations, compiled into that table |
//! | [`live`] | the current table |
//! | [`server`] | connections, requests and backends |
//! | [`report`], [`explain`] | `weft ingress check`, `list` and `explain --url` |

pub mod explain;
pub mod live;
mod message;
pub mod report;
mod routing;
pub mod server;
pub mod translate;

pub use self::message::check::check_parsers;
pub use self::routing::table::Table;
