//! `weft check` and the flow log, while the cluster carries traffic.

use flowlog::Query;
use weft::api::check::{CheckRequest, Finding, Outcome, Test};

use super::cluster::{Cluster, NODES};
use super::exchange::STALL_MAX;
use crate::common::within;

impl Cluster {
    /// All probes pass, and each node has recorded its stable pod's connections to the Service.
    pub(super) fn diagnose(&self, node: &str) {
        self.wait_until_converged();
        let findings = self.findings(node);
        assert!(
            findings.iter().all(|it| it.test == Test::Node || it.outcome != Outcome::Failed),
            "{findings:#?}"
        );
        let mut query = Query::default();
        (query.since_s, query.service) = (5, Some("lab/web".to_owned()));
        within(STALL_MAX, || {
            let report = self.lab.admin(node).unwrap().flow_log(&query, true).unwrap();
            let lacks = |node: &&str| {
                report
                    .connections
                    .iter()
                    .all(|it| it.path.client_pod != Some(format!("{node}-p1").into()))
            };
            NODES
                .into_iter()
                .find(lacks)
                .map_or(Ok(()), |node| Err(format!("{node} has no record: {:?}", report.gaps())))
        });
    }

    #[track_caller]
    pub(super) fn assert_check_names(&self, node: &str, cause: &str) {
        let findings = self.findings(node);
        assert!(
            findings.iter().any(|it| it.outcome == Outcome::Failed && it.detail.contains(cause)),
            "{findings:#?}"
        );
    }

    fn findings(&self, node: &str) -> Vec<Finding> {
        self.lab.admin(node).unwrap().check(&CheckRequest::default()).unwrap()
    }
}
