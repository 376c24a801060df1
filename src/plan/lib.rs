//! What a node should do, as a function of what it knows.
//!
//! [`plan()`] has no I/O and no clock. The daemon, the simulator and `weft explain` all call it.
//!
//! ```text
//!  Inputs ─► Nodes ─► Addresses ─► Paths ─┬─► switch tables ─► kernel routes
//!                                         ├─► host state
//!                                         └─► announcements
//! ```
//!
//! Services and policies are too many to compile each time. The incremental [`compile::Compiler`]
//! keeps their tables, which are among the inputs.

pub mod addresses;
pub mod announcements;
pub mod compile;
mod draft;
pub mod explain;
mod gaps;
pub mod inputs;
mod lingering;
mod nodes;
pub mod outputs;
pub mod paths;
mod plan;
pub mod policy;
pub mod recursion;
#[cfg(test)]
mod testing;

pub use self::draft::Subject;
pub use self::inputs::Inputs;
pub use self::nodes::Nodes;
pub use self::plan::{Plan, plan};
