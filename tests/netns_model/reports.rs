//! What the daemons say: their status, their inventory, `weft explain` and DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hickory_proto::op::{self, Message, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use model::cluster::Node;
use model::objects::{ObjectName, PodId, PolicyName, SERVICE_NAMES};
use model::report::{Inventory, NodeReport};
use model::route::Family;
use model::tenants::{Assignments, TENANT_NAMES};
use model::violation::{Symptom, Violation};
use model_drivers::explain::wrong_explanations;
use plan::explain::Query;

use crate::addresses::{DNS, cluster_ip, external};
use crate::common::is_expected;
use crate::common::service::udp_socket;
use crate::manifests::{EXTERNAL_NAME, SHOP, families, object_name, tenant_name};
use crate::pods::container_id;
use crate::testbed::Testbed;

const DNS_TIMEOUT: Duration = Duration::from_secs(1);

impl Testbed {
    pub(crate) fn check_reports(&self) -> Vec<Violation> {
        self.compare_reports().unwrap_or_else(|error| {
            vec![Violation::new(Symptom::FailedOperation, format!("{error:#}"))]
        })
    }

    fn compare_reports(&self) -> Result<Vec<Violation>> {
        let mut reports = Vec::new();
        let mut assignments = BTreeMap::new();
        for node in self.cluster.nodes() {
            reports.push(self.report(node)?);
            assignments.insert(node, self.assignments(node)?);
        }

        let world = self.world();
        Ok([world.check_reports(&reports), self.tenants.check(&world, &assignments)].concat())
    }

    /// Leaves out the tenants that lack a value.
    pub(crate) fn assignments(&self, node: Node) -> Result<Assignments> {
        let services = self.admin(node).services()?;
        let values = |tenant| {
            let service = services.iter().find(|service| service.name == tenant_name(tenant))?;
            Some([
                service.cluster_ips.first()?.to_string(),
                service.ports.first()?.node_port?.to_string(),
                service.external_ips.first()?.to_string(),
            ])
        };
        Ok((1..=TENANT_NAMES).filter_map(|tenant| Some((tenant, values(tenant)?))).collect())
    }

    pub(crate) fn check_answers(&self) -> Vec<Violation> {
        let world = self.world();
        let addresses = self.addresses();
        let mut violations = Vec::new();

        // The lookups come first, because a policy with a domain name depends on them.
        for pod in self.running_pods() {
            violations.extend(self.wrong_lookups(pod).unwrap_or_else(|error| {
                vec![Violation::new(Symptom::WrongDnsAnswer, format!("for {pod:?}: {error:#}"))]
            }));
        }

        let ask = |node, query: &Query| self.admin(node).explain(query);
        violations.extend(wrong_explanations(&world, &addresses, ask));
        violations
    }

    /// A policy with the external host's name applies to a pod only after this.
    fn look_up_external(&self, pod: PodId) -> Result<()> {
        for family in families(&self.world()) {
            let found = self.look_up(pod, EXTERNAL_NAME, family)?;
            ensure!(found == [external(family)], "{EXTERNAL_NAME} is at {found:?}");
        }
        Ok(())
    }

    fn wrong_lookups(&self, pod: PodId) -> Result<Vec<Violation>> {
        self.look_up_external(pod)?;

        let world = self.world();
        let mut violations = Vec::new();
        for service in 1..=SERVICE_NAMES {
            let name =
                format!("{}.{SHOP}.svc.cluster.local", object_name(ObjectName::Service(service)));
            let found = self.look_up(pod, &name, Family::V4)?;

            let is_found = found == [cluster_ip(service, Family::V4)];
            ensure!(is_found || found.is_empty(), "{name} is at {found:?}");
            violations.extend(world.check_lookup(pod, service, is_found));
        }
        Ok(violations)
    }

    pub(crate) fn check_diagnosis(&self) -> Vec<Violation> {
        let has_problem = |node| self.problems(node).is_ok_and(|problems| !problems.is_empty());
        if self.cluster.nodes().any(has_problem) {
            return Vec::new();
        }

        let mut outages = self.lock_judge().outages();
        for pod in self.running_pods() {
            if let Err(error) = self.look_up_external(pod) {
                outages
                    .push(Violation::new(Symptom::SilentFault, format!("for {pod:?}: {error:#}")));
            }
        }
        outages
    }

    fn problems(&self, node: Node) -> Result<Vec<String>> {
        let status = self.admin(node).status()?;
        let problems = status.problems.into_iter().filter(|problem| !is_expected(problem));

        let mut texts = Vec::from_iter(problems.map(|problem| problem.text));
        texts.extend((!status.ready).then(|| "it is not ready".to_owned()));
        Ok(texts)
    }

    fn report(&self, node: Node) -> Result<NodeReport> {
        let admin = self.admin(node);
        let status = admin.status()?;
        let given = self.addresses();

        let mut addresses = Vec::from_iter(status.leases.iter().map(|subnet| subnet.ip()));
        let mut keeps_addresses = status.leases == given.nodes[&node].subnets;
        let mut local_pods = BTreeSet::new();

        for attached in admin.pods()? {
            let known =
                given.pods.iter().find(|(pod, _)| container_id(**pod) == attached.container_id);
            let (pod, own) =
                known.with_context(|| format!("{node} has an unknown pod: {attached:?}"))?;

            keeps_addresses &= attached.addresses == *own;
            addresses.extend(attached.addresses);
            local_pods.insert(*pod);
        }

        let inventory =
            Inventory { objects: self.objects_of(node)?, local_pods, nodes: status.nodes_alive };
        Ok(NodeReport {
            node,
            problems: self.problems(node)?,
            inventory,
            addresses,
            keeps_addresses,
        })
    }

    fn objects_of(&self, node: Node) -> Result<BTreeSet<ObjectName>> {
        let admin = self.admin(node);
        let mut names = Vec::from_iter(admin.services()?.into_iter().map(|service| service.name));
        names.extend(admin.policy_list()?.into_iter().map(|policy| policy.name));
        names.extend(admin.egress_addresses()?.into_iter().map(|egress| egress.name));

        let policies =
            [PolicyName::Admin, PolicyName::First, PolicyName::Second, PolicyName::Baseline];
        let possible =
            (1..=SERVICE_NAMES).map(ObjectName::Service).chain(policies.map(ObjectName::Policy));
        Ok(possible
            .chain([ObjectName::Egress])
            .filter(|name| names.contains(&object_name(*name)))
            .collect())
    }

    /// Returns the name's addresses, or none for NXDOMAIN. Any other empty answer is an error.
    fn look_up(&self, pod: PodId, name: &str, family: Family) -> Result<Vec<IpAddr>> {
        let kind = if family == Family::V4 { RecordType::A } else { RecordType::AAAA };
        let mut request = Message::query();
        request.add_query(op::Query::query(Name::from_ascii(format!("{name}."))?, kind));

        let socket = udp_socket(&self.sandboxes.namespace(pod), (DNS, 53).into())?;
        socket.set_read_timeout(Some(DNS_TIMEOUT))?;
        socket.send(&request.to_vec()?)?;

        let mut buffer = [0; 512];
        let len = socket.recv(&mut buffer).with_context(|| format!("no response for {name}"))?;
        let response = Message::from_vec(&buffer[..len])?;

        let found =
            Vec::from_iter(response.answers.iter().filter_map(|record| record.data.ip_addr()));
        let is_unknown = response.metadata.response_code == ResponseCode::NXDomain;
        ensure!(found.is_empty() == is_unknown, "{response:?}");
        Ok(found)
    }
}
