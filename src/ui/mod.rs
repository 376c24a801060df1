//! The web page of `weft ui`. It is one document without dependencies, whether it is served or exported.

mod page;
mod server;

pub(crate) use self::page::export;
pub(crate) use self::server::Server;
