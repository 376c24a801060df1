//! The queries that a client's policies keep inside the cluster.

use std::fmt;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;

use super::Resolver;
use crate::answer::Answer;
use crate::recursion::{Permission, QueryName};
use crate::stats::count;

/// A function that decides whether a client may resolve an external name.
pub(super) struct Policies(Box<PermitFn>);

type PermitFn = dyn Fn(IpAddr, QueryName<'_>) -> Permission + Send + Sync;

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Policies")
    }
}

impl Resolver {
    /// Asks `permit` before a client's query gets to the cache or an upstream.
    #[must_use]
    pub fn with_policies(
        mut self,
        permit: impl Fn(IpAddr, QueryName<'_>) -> Permission + Send + Sync + 'static,
    ) -> Self {
        self.policies = Some(Policies(Box::new(permit)));
        self
    }

    /// Returns the answer for an external `name`, if `client` may not resolve it.
    pub(super) fn denial(&self, client: IpAddr, name: &Name) -> Option<Answer> {
        let code = match self.permission(client, name) {
            Permission::Granted => return None,
            // After REFUSED, musl would not try the rest of its search path.
            Permission::Denied => ResponseCode::NXDomain,
            Permission::Unknown => ResponseCode::ServFail,
        };

        count(&self.stats.policy_denied);
        Some(Answer::failure(code))
    }

    pub(super) fn may_forward(&self, client: IpAddr, name: &Name) -> bool {
        self.permission(client, name) == Permission::Granted
    }

    fn permission(&self, client: IpAddr, name: &Name) -> Permission {
        let policies = self.policies.as_ref();
        policies.map_or(Permission::Granted, |Policies(permit)| permit(client, QueryName(name)))
    }
}
