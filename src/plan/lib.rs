//! What a node should do, as a function of what it knows.

pub mod compile;
pub mod explain;
#[doc(hidden)]
pub mod inputs;
pub mod policy;
