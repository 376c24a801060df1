//! Tests of the CNI plugin that need no privileges.
//!
//! They are one program because every test program is compiled and linked separately.

mod corpus;
mod plugin;
mod specification;
