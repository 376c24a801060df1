//! The right to write. A replica takes or renews the Lease only when it has something to write, so
//! an idle controller writes nothing at all.

use std::time::Instant;

use anyhow::Result;
use conf::source::kubernetes::Api;
use conf::source::kubernetes::election::{Election, RENEW_PAUSE, Turn};
use conf::source::kubernetes::reflector::Failure;
use conf::source::kubernetes::writes::OBJECT;
use http::Method;
use jiff::Timestamp;

const LEASE: &str = "weft-gateway";

pub(super) struct Leader {
    election: Election,
    /// The path of the namespace's Leases.
    leases: String,
}

impl Leader {
    pub(super) fn new(namespace: &str) -> Self {
        let own = format!(
            "{}_{:08x}",
            std::env::var("HOSTNAME").unwrap_or_default(),
            rand::random::<u32>()
        );
        Self {
            election: Election::new(&own, LEASE),
            leases: format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"),
        }
    }

    /// Reads the Lease. Its expiry counts from the first time that this replica sees it.
    pub(super) async fn observe(&mut self, api: &Api) -> Result<Turn> {
        let lease = match api.get(&format!("{}/{LEASE}", self.leases)).await {
            Err(Failure::NotServed) => None,
            response => Some(serde_json::from_slice(&response.map_err(anyhow::Error::msg)?)?),
        };
        Ok(self.election.turn(lease.as_ref(), Instant::now(), Timestamp::now()))
    }

    /// Returns whether this replica may write during the next seconds.
    pub(super) async fn acquire(&mut self, api: &Api) -> Result<bool> {
        let now = Instant::now();
        if self.election.acts(now + RENEW_PAUSE) {
            return Ok(true);
        }
        let (method, path, lease) = match self.observe(api).await? {
            Turn::Leave => return Ok(false),
            Turn::Create(lease) => (Method::POST, self.leases.clone(), lease),
            Turn::Update(lease) => (Method::PUT, format!("{}/{LEASE}", self.leases), lease),
        };
        match api.send(method, &path, OBJECT, lease.to_string().into()).await {
            Ok(_) => self.election.won(now),
            Err(Failure::Refused { status: 409, .. }) => return Ok(false),
            Err(failure) => return Err(anyhow::Error::msg(failure)),
        }
        Ok(true)
    }
}
