//! The route table and the decisions for a request. No I/O, and no Ingress types.
//!
//! The proxy and `weft explain --url` both call [`decide::admit`] and [`select::select`].

pub(super) mod accel;
pub(super) mod access;
pub(super) mod backend;
pub(super) mod certificates;
pub(super) mod class;
pub(super) mod cors;
pub(super) mod decide;
pub(super) mod forward;
pub(super) mod htpasswd;
pub(super) mod path;
pub(super) mod pattern;
pub(super) mod policy;
pub(super) mod rate;
pub(super) mod reply;
pub(super) mod request;
pub(super) mod respond;
pub(super) mod select;
pub(super) mod snippet;
pub(super) mod table;
pub(super) mod template;
pub(super) mod tls;
pub(super) mod trust;
pub(super) mod variables;
