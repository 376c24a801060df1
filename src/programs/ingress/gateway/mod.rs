//! The Gateway API controller in a cluster: the GatewayClass, a Service for each Gateway, and statuses.

mod leader;
mod observed;
mod services;
mod statuses;
mod writer;

pub(super) use self::observed::Observed;
pub(super) use self::services::exposures;
pub(super) use self::writer::run;
