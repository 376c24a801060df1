//! This node's part in [`weft check`](crate::check): its temporary pods and objects.

use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use conf::cluster::{Change, EgressAddress, Object, ObjectKey};
use ipam::Attachment;
use vswitch::policy::{Enforcement, PolicyTable};

use super::cluster::ClusterView;
use super::context::Context;
use super::node::NodeState;
use super::pods::{AttachError, LocalPods};
use crate::check::{
    BUSY, Endpoint, Lookup, NAMESPACE, Prober, Served, Service, TestPod, pod_object, policy_object,
};

/// How long the pods stay if the coordinator does not finish.
const LIFETIME: Duration = Duration::from_secs(120);
const ROLES: [&str; 2] = ["client", "server"];

#[derive(Debug)]
pub(super) struct Session {
    id: u64,
    until: Instant,
    /// In the order of [`ROLES`].
    pods: [TestPod; 2],
    objects: Vec<ObjectKey>,
    service: Service,
}

pub(super) struct Parts<'a> {
    pub(super) session: &'a mut Option<Session>,
    pub(super) cx: &'a mut Context,
    pub(super) node: &'a NodeState,
    pub(super) cluster: &'a ClusterView,
    pub(super) pods: &'a LocalPods,
}

/// What a test needs from the control plane.
pub(super) trait TestHost {
    fn parts(&mut self) -> Parts<'_>;
    fn attach_pod(
        &mut self,
        attachment: &Attachment,
        netns: &Path,
        pod: ipam::Pod,
    ) -> Result<(), AttachError>;
    fn detach_pod(&mut self, attachment: &Attachment) -> Result<(), AttachError>;
    /// Repairs the host, and applies the changed objects.
    fn settle(&mut self);
}

pub(crate) struct SelfTest<'a> {
    pub(super) host: &'a mut dyn TestHost,
}

fn attachment(role: &str) -> Attachment {
    Attachment { container_id: format!("{NAMESPACE}-{role}"), ifname: "eth0".to_owned() }
}

impl SelfTest<'_> {
    pub(crate) fn attach(&mut self, id: u64) -> Result<Endpoint, String> {
        if self.host.parts().session.is_some() {
            return Err(BUSY.to_owned());
        }
        self.host.settle();
        self.start(id)
            .map_err(|error| format!("cannot attach a test pod: {error:#}"))
            .inspect_err(|_| self.end())
    }

    fn start(&mut self, id: u64) -> Result<Endpoint> {
        let mut pods = [TestPod::create()?, TestPod::create()?];
        for (role, pod) in ROLES.into_iter().zip(&pods) {
            let name = format!("{NAMESPACE}-{role}-{}", self.host.parts().cx.identity.id);
            self.host.attach_pod(
                &attachment(role),
                &pod.path(),
                ipam::Pod { namespace: NAMESPACE.to_owned(), name, uid: None },
            )?;
        }
        let parts = self.host.parts();
        let addresses = parts.addresses(ROLES[1]);
        addresses.iter().try_for_each(|address| pods[1].listen(*address))?;
        *parts.session = Some(Session {
            id,
            until: Instant::now() + LIFETIME,
            pods,
            objects: Vec::new(),
            service: Service::default(),
        });
        Ok(Endpoint { addresses })
    }

    pub(crate) fn serve(&mut self, id: u64, endpoint: &Endpoint) -> Result<Served, String> {
        let mut parts = self.host.parts();
        let own = parts.node.underlay_address().filter(|_| !parts.cx.config.secondary);
        let is_port_free = |port| {
            own.is_some_and(|own| TcpListener::bind((own, port)).is_ok())
                && !parts.is_host_port(port)
        };
        let service = Service::choose(
            &parts.cluster.shared().read(),
            parts.cluster.service_tables().ranges(),
            endpoint,
            is_port_free,
        );
        parts.session(id)?.service = service.clone();
        parts.declare_pods()?;
        parts.declare(service.objects(endpoint)?);
        let stranger = parts.pod_without_identity();
        if stranger.is_none() {
            parts.declare(vec![policy_object()?]);
        }
        let policy_obstacle = stranger
            .map(|address| format!("a first policy would cut off the pod at {address}, which has no name or no Pod object"))
            .or_else(|| parts.cx.config.policy.audit.then(|| "its policies are in audit mode".to_owned()));
        self.host.settle();
        let own = own.filter(|own| {
            service.cluster_ips.iter().any(|address| address.is_ipv4() == own.is_ipv4())
        });
        Ok(Served { node_port: own.zip(service.node_port).map(Into::into), policy_obstacle })
    }

    pub(crate) fn prober(&mut self, id: u64) -> Result<Prober, String> {
        let mut parts = self.host.parts();
        let Session { pods: [client, _], service, .. } = parts.session(id)?;
        let (netns, cluster_ips) = (Arc::clone(&client.netns), service.cluster_ips.clone());
        let (addresses, mtu) = (parts.addresses(ROLES[0]), parts.node.pod_mtu());
        Ok(Prober {
            netns,
            addresses,
            mtu,
            cluster_ips,
            lookup: parts.lookup(),
            egress_addresses: parts.egress_addresses(),
            has_egress: !parts.cx.config.secondary,
        })
    }

    pub(crate) fn policies(&mut self) -> Arc<PolicyTable> {
        Arc::clone(self.host.parts().cluster.policies())
    }

    pub(crate) fn finish(&mut self, id: u64) {
        if self.host.parts().session(id).is_ok() {
            self.end();
        }
    }

    /// Follows the other nodes' test pods, and removes whatever has outlived its test. Call this once a second.
    pub(super) fn maintain(&mut self, now: Instant) {
        let mut parts = self.host.parts();
        if parts.session.as_ref().is_none_or(|session| now >= session.until) {
            self.end();
        } else if let Err(why) = parts.declare_pods() {
            tracing::warn!("{why}");
        }
    }

    pub(super) fn end(&mut self) {
        let Parts { session, cx, cluster, .. } = self.host.parts();
        // The namespaces last until the pods are detached.
        let session = session.take();
        cluster.apply_derived(
            cx,
            session
                .iter()
                .flat_map(|session| &session.objects)
                .cloned()
                .map(Change::Remove)
                .collect(),
        );
        for role in ROLES {
            if !self.host.parts().addresses(role).is_empty()
                && let Err(error) = self.host.detach_pod(&attachment(role))
            {
                tracing::warn!("cannot remove a pod of `weft check`: {error}; retrying");
            }
        }
    }
}

impl Parts<'_> {
    fn session(&mut self, id: u64) -> Result<&mut Session, String> {
        self.session
            .as_mut()
            .filter(|session| session.id == id)
            .ok_or_else(|| "its daemon has restarted during the check".to_owned())
    }

    fn addresses(&self, role: &str) -> Vec<IpAddr> {
        self.pods
            .ipam()
            .get(&attachment(role))
            .into_iter()
            .flat_map(|held| held.addresses())
            .collect()
    }

    /// Returns the objects that select the client.
    fn egress_addresses(&self) -> Vec<EgressAddress> {
        let addresses = self.addresses(ROLES[0]);
        let state = self.cluster.shared().read();

        let all =
            state.egress_addresses().iter().zip(&self.cx.plan.egress.routes.selection.by_object);
        let selecting = all.filter(|(_, pods)| addresses.iter().any(|own| pods.contains(own)));
        selecting.map(|(object, _)| object.clone()).collect()
    }

    fn is_host_port(&self, port: u16) -> bool {
        self.pods
            .ipam()
            .iter()
            .flat_map(|held| &held.record.extras.host_ports)
            .any(|published| published.host_port == port)
    }

    fn declare(&mut self, objects: Vec<Object>) {
        if let Some(session) = self.session {
            session.objects.extend(objects.iter().map(Object::key));
            self.cluster.apply_derived(self.cx, objects.into_iter().map(Change::Set).collect());
        }
    }

    fn declare_pods(&mut self) -> Result<(), String> {
        let state = self.cluster.shared().read();
        let new = state
            .pods_in(NAMESPACE)
            .filter(|pod| pod.manifest.is_none() && pod.id.name.starts_with(NAMESPACE));
        let objects = new.map(|pod| pod_object(&pod.id.name)).collect::<Result<_, _>>()?;
        drop(state);
        self.declare(objects);
        Ok(())
    }

    /// Returns a pod that works only as long as the cluster has no policy.
    fn pod_without_identity(&self) -> Option<IpAddr> {
        let known = self.cluster.policy_tables().table();
        let pods = self.pods.pod_map().iter().map(|entry| &entry.pod);
        let mut addresses = pods
            .filter(|pod| pod.namespace != NAMESPACE && !pod.host_network)
            .flat_map(|pod| &pod.addresses)
            .copied();
        addresses
            .find(|address| known.subject(*address).is_none())
            .filter(|_| self.cluster.policies().enforcement() == Enforcement::Off)
    }

    /// CoreDNS does not know the test's Service, so it is asked for the API server's.
    fn lookup(&self) -> Option<Lookup> {
        let state = self.cluster.shared().read();
        let address =
            |namespace, name| state.service(namespace, name)?.cluster_ips.first().copied();
        let (server, namespace, name) = match self.cluster.resolver() {
            Some(_) => (*self.cluster.service_tables().names().first()?, NAMESPACE, Service::NAME),
            None => (address("kube-system", "kube-dns")?, "default", "kubernetes"),
        };
        let domain = &self.cx.config.dns.domain;
        Some(Lookup {
            server,
            name: format!("{name}.{namespace}.svc.{domain}."),
            expected: address(namespace, name)?,
        })
    }
}
