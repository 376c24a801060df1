//! Tests of the CNI plugin that need no privileges.
//!
//! They share one binary because each test binary is compiled and linked separately.

mod corpus;
mod plugin;
mod specification;
