//! The answers that depend on which container asks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use conf::cluster::{ObjectName, PodView};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::{Part, Resolver, with_domain};
use crate::CONTAINER_ZONE;
use crate::answer::{Answer, soa};
use crate::cluster::Found;
use crate::containers::{ContainerNames, Runtime};
use crate::message::Request;
use crate::respond::rotated;

/// For each address of a container, the address under which it knows each member of its networks.
pub type Translations = BTreeMap<IpAddr, Arc<BTreeMap<IpAddr, IpAddr>>>;

/// Whether the public records count, even if the name is a container's alias, as they do on a bridge.
fn is_for_upstream(request: &Request) -> bool {
    let own_kinds = [RecordType::A, RecordType::AAAA, RecordType::MX, RecordType::ANY];
    request.name.num_labels() > 1 && !own_kinds.contains(&request.kind)
}

/// Gives the records of the `full` name the one that the client has `asked` for.
fn rename(answer: &mut Answer, full: &Name, asked: &Name) {
    for record in answer.answers.iter_mut().filter(|record| record.name == *full) {
        record.name = asked.clone();
    }
}

impl Resolver {
    /// Replaces the translations. They must be in place, because the containers then use them.
    pub fn set_translations(&self, translations: Translations) {
        self.translations.store(Arc::new(translations));
    }

    /// Replaces the addresses of the pods that are not ready.
    pub fn set_unready(&self, addresses: BTreeSet<IpAddr>) {
        self.unready.store(Arc::new(addresses));
    }

    /// Replaces the containers of the nodes that are out of reach. They count where no other has the name.
    pub fn set_absent_containers(&self, containers: &[PodView]) {
        let mut names = ContainerNames::default();
        for container in containers {
            names.set(&container.id, Some(container));
        }
        self.absent.store(Arc::new(names));
    }

    /// Whether `client` is a container that gets only the cluster's names.
    pub(super) fn is_confined(&self, client: IpAddr) -> bool {
        let directory = self.directory();
        let Some(directory) =
            directory.as_ref().filter(|directory| !directory.containers.is_empty())
        else {
            return false;
        };
        directory.client(client).is_some_and(|(namespace, name)| {
            directory.containers.is_confined(&ObjectName::new(namespace.as_str(), name.as_str()))
        })
    }

    /// Answers a query for a container that shares a network with `client`.
    pub(super) fn answer_for_network(
        &self,
        request: &Request,
        client: IpAddr,
        runtime: Runtime,
    ) -> Option<Answer> {
        let directory = self.directory();
        let directory = directory.as_ref().filter(|directory| !directory.containers.is_empty())?;
        let pod_at = |address| {
            let (namespace, name) = directory.client(address)?;
            Some(ObjectName::new(namespace.as_str(), name.as_str()))
        };
        let known_as = self.translations.load().get(&client).cloned().unwrap_or_default();
        let (client, cluster) = (pod_at(client)?, &self.settings.cluster);
        let record = |data| Record::from_rdata(request.name.clone(), cluster.ttl(), data);
        if request.kind == RecordType::PTR {
            let asked = request.name.parse_arpa_name().ok()?.addr();
            let translated = known_as.iter().find(|(_, known)| **known == asked);
            let real = translated.map_or(asked, |(real, _)| *real);
            let name = directory.containers.name_of(&client, &pod_at(real)?, real, runtime)?;
            let name = Name::from_labels(name.split('.').map(str::as_bytes)).ok()?;
            return Some(Answer::records(vec![record(RData::PTR(PTR(name)))]));
        }
        // podman's containers try their search domains before the bare name.
        let searched = format!(".{}.pod.{}", client.namespace, cluster.domain());
        let name = request.name.to_lowercase().to_ascii();
        let of_podman = name.strip_suffix(".dns.podman.");
        let zone = format!(".{CONTAINER_ZONE}.{}", cluster.domain());
        let short = of_podman.or_else(|| name.strip_suffix(&zone));
        let name = short
            .or_else(|| name.strip_suffix(&searched))
            .unwrap_or_else(|| name.trim_end_matches('.'));
        if is_for_upstream(request) && short.is_none() && !cluster.domain().zone_of(&request.name) {
            return None;
        }

        let unready = self.unready.load();
        let mut addresses = directory.containers.resolve(&client, name, &unready);
        if addresses.is_empty() {
            addresses =
                directory.containers.resolve_in(&self.absent.load(), &client, name, &unready);
        }
        if addresses.is_empty() && of_podman.is_some() {
            // The client then asks its next server, which is that of podman's bridge.
            return Some(Answer::failure(ResponseCode::Refused));
        }

        let pod = ObjectName::new(Arc::clone(&client.namespace), name);
        if addresses.is_empty()
            && cluster.domain().zone_of(&request.name)
            && directory.containers.are_apart(&client, &pod)
        {
            return Some(Answer::negative(
                ResponseCode::NXDomain,
                soa(cluster.domain(), cluster.ttl()),
            ));
        }
        // Under its pod's own name, a container also has its other addresses, unless some are closed.
        let is_pod_name = cluster.domain().zone_of(&request.name)
            && short.is_none()
            && known_as.is_empty()
            && !directory.containers.has_several_networks(&pod)
            && matches!(addresses[..], [only] if pod_at(only).is_some_and(|owner| *owner.name == *name));
        if addresses.is_empty() || is_pod_name {
            return None;
        }
        let data = addresses
            .into_iter()
            .map(|real| RData::from(*known_as.get(&real).unwrap_or(&real)))
            .filter(|data| data.record_type() == request.kind);
        Some(Answer::records(data.map(record).collect()))
    }

    /// Answers a container's query for a name such as `SERVICE.NAMESPACE`. podman sets no `ndots`, and omits
    /// the cluster's search domains after `--dns-search` or `network connect`.
    pub(super) fn answer_short_name(&self, request: &Request, client: IpAddr) -> Option<Answer> {
        if !self.is_container(client) {
            return None;
        }
        let Found::Foreign = self.look_up(&request.name, request.kind).0 else { return None };

        let name = self.complete(request, client)?;
        let Found::Answer(mut answer) = self.look_up(&name, request.kind).0 else { return None };
        rename(&mut answer, &name, &request.name);
        Some(answer)
    }

    fn is_container(&self, client: IpAddr) -> bool {
        let directory = self.directory();
        let known = directory.as_ref().filter(|directory| !directory.containers.is_empty());
        known.is_some_and(|directory| {
            directory.client(client).is_some_and(|(namespace, name)| {
                directory.containers.contains(&ObjectName::new(namespace.as_str(), name.as_str()))
            })
        })
    }

    /// Answers a Docker container, which has no search domains of the cluster. Returns `None` for a
    /// name that is Docker's to resolve.
    pub async fn answer_for_docker(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> Option<Answer> {
        let began = Instant::now();
        let (answer, part) = self.resolve_for_docker(request, client).await?;
        self.finish(request, client, &answer, part, began.elapsed());
        Some(rotated(answer, request.id))
    }

    /// Whether a container asks without recursion, as one of Docker's does while its own daemon is down.
    pub(super) fn is_from_stand_in(&self, request: &Request, client: IpAddr) -> bool {
        !request.recursion_desired && self.is_container(client)
    }

    /// Answers such a query with authority, or refuses it if the name is Docker's to resolve.
    pub(super) async fn answer_stand_in(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> (Answer, Part) {
        let request = Request { recursion_desired: true, ..request.clone() };
        match Box::pin(self.resolve_for_docker(&request, client)).await {
            Some((answer, part)) => (Answer { authoritative: true, ..answer }, part),
            None => (Answer::failure(ResponseCode::Refused), Part::Forward),
        }
    }

    async fn resolve_for_docker(
        self: &Arc<Self>,
        request: &Request,
        client: IpAddr,
    ) -> Option<(Answer, Part)> {
        if let Some(answer) = self.answer_for_network(request, client, Runtime::Docker) {
            return Some((answer, Part::Cluster));
        }

        let is_known = !matches!(self.look_up(&request.name, request.kind).0, Found::Foreign)
            || self.settings.stubs.iter().any(|zone| zone.zone_of(&request.name));
        let name = if is_known { request.name.clone() } else { self.complete(request, client)? };
        let (mut answer, part) =
            self.answer(&Request { name: name.clone(), ..request.clone() }, client).await;
        rename(&mut answer, &name, &request.name);
        Some((answer, part))
    }

    /// Returns the full name of the Service or pod that a short name stands for.
    fn complete(&self, request: &Request, client: IpAddr) -> Option<Name> {
        let mut zones = Vec::new();
        {
            let directory = self.directory();
            let directory = directory.as_ref()?;
            let (namespace, _) = directory.client(client)?;
            zones.extend([format!("{namespace}.svc."), "svc.".to_owned(), String::new()]);
            // The containers of other networks have no short names.
            let name = request.name.to_lowercase().to_ascii();
            let pod = ObjectName::new(namespace.as_str(), name.trim_end_matches('.'));
            zones.extend(
                (!directory.containers.contains(&pod)).then(|| format!("{namespace}.pod.")),
            );
        }
        let domain = self.settings.cluster.domain();
        let zones =
            zones.iter().filter_map(|zone| Name::from_ascii(format!("{zone}{domain}")).ok());
        zones.filter_map(|zone| with_domain(&request.name, &zone)).find(|name| {
            [RecordType::A, RecordType::AAAA, RecordType::SRV].into_iter().any(|kind| {
                match self.look_up(name, kind).0 {
                    Found::Answer(answer) => !answer.answers.is_empty(),
                    Found::Alias(..) => true,
                    Found::Foreign => false,
                }
            })
        })
    }
}
