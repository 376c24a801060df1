//! The route table and the decisions for a request. No I/O, and no Ingress types.
//!
//! The proxy and `weft explain --url` both call [`decide::admit`] and [`select::select`].

pub(crate) mod accel;
pub(crate) mod access;
pub(crate) mod backend;
pub(crate) mod certificates;
pub(crate) mod class;
pub(crate) mod conditions;
pub(crate) mod cors;
pub(crate) mod decide;
pub(crate) mod ext_auth;
pub(crate) mod filters;
pub(crate) mod forward;
mod gateway;
pub(crate) mod header_values;
pub(crate) mod htpasswd;
pub(crate) mod https;
pub(crate) mod listener;
pub(crate) mod matched;
mod origin;
pub(crate) mod path;
pub(crate) mod pattern;
pub(crate) mod policy;
pub(crate) mod port;
pub(crate) mod rate;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod respond;
pub(crate) mod route;
pub(crate) mod rule;
pub(crate) mod select;
pub(crate) mod snippet;
mod spellings;
pub(crate) mod table;
pub(crate) mod template;
pub(crate) mod tls;
pub(crate) mod trust;
pub(crate) mod variables;
