//! The Gateway API controller in a cluster: the GatewayClass, a Service for each Gateway, and statuses.
//!
//! # Limits
//!
//! - On a shared address, a port that another Service has is unavailable.
//! - One replica at a time writes Services and statuses. After it has stopped, they can lag by 15 s; route changes
//!   are not delayed.

mod leader;
mod observed;
mod services;
mod statuses;
mod writer;

pub(super) use self::observed::Observed;
pub(super) use self::services::exposures;
pub(super) use self::writer::run;
