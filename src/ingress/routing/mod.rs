//! The route table and the decisions for a request. No I/O, and no Ingress types.
//!
//! The proxy and `weft explain --url` both call [`decide::admit`] and [`decide::select`].

pub(super) mod backend;
pub(super) mod decide;
pub(super) mod htpasswd;
pub(super) mod path;
pub(super) mod policy;
pub(super) mod rate;
pub(super) mod request;
pub(super) mod table;
pub(super) mod template;
