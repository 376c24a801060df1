//! The tasks that keep probing all routes and watching all wires while operations run.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use lab::Namespace;
use model::objects::PodId;
use model::route::{Family, Host, Route};
use model::world::World;
use rustix::process::setpriority_process;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::addresses::{FLOATING, PORT, external, host_port, second_address};
use crate::probes::{self, Client, Sockets};
use crate::testbed::Shared;
use crate::wire;

/// The time between two probes of a cluster, which limits its load.
const SPACING: Duration = Duration::from_millis(6);

/// A few routes are not probed more often than this.
const PERIOD_MIN: Duration = Duration::from_millis(50);

pub(crate) struct Traffic {
    shared: Arc<Shared>,
    hosts: BTreeMap<Host, Server>,
    clients: BTreeMap<Route, Running>,
    /// The time between two probes of a route.
    period: watch::Sender<Duration>,
    runtime: Runtime,
}

struct Server {
    sockets: Sockets,
    /// Dropping it closes the sockets.
    _tasks: JoinSet<()>,
}

struct Running {
    destination: SocketAddr,
    task: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Traffic {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        // The daemons' workers have this priority, and would starve the thread on a busy machine.
        let raise_priority = || {
            if let Err(error) = setpriority_process(None, -10) {
                eprintln!("the traffic keeps its normal priority: {error}");
            }
        };
        let mut runtime = Builder::new_multi_thread();
        runtime.worker_threads(1).enable_all().on_thread_start(raise_priority);

        Self {
            shared,
            hosts: BTreeMap::new(),
            clients: BTreeMap::new(),
            period: watch::Sender::new(PERIOD_MIN),
            runtime: runtime.build().unwrap(),
        }
    }

    /// Reports all packets that reach the router `name`.
    pub(crate) fn observe(&self, name: &'static str, namespace: &Namespace) -> Result<()> {
        let socket = namespace.run(wire::open)??;
        self.runtime.spawn(wire::observe(socket, name, Arc::clone(&self.shared)));
        Ok(())
    }

    /// Starts the host's servers, and lets it be a client.
    pub(crate) fn serve(&mut self, host: Host, namespace: &Namespace) -> Result<()> {
        let any = |port| SocketAddr::from(([0; 16], port));
        let mut addresses = vec![any(PORT)];
        match host {
            Host::Pod(pod) => addresses.push(any(host_port(pod))),
            // Otherwise the routes would choose the source address of a UDP reply.
            Host::Node(node) => addresses
                .extend([second_address(node), FLOATING].map(|own| SocketAddr::new(own, PORT))),
            Host::External | Host::LinkedPod => {}
        }

        let sockets = Sockets::of(namespace)?;
        let mut tasks = JoinSet::new();
        for address in addresses {
            namespace.run(|| {
                let _context = self.runtime.enter();
                probes::serve(host, address, &self.shared, &mut tasks)
            })??;
        }

        self.hosts.insert(host, Server { sockets, _tasks: tasks });
        Ok(())
    }

    /// Closes all of the host's sockets, which would keep its namespace alive.
    pub(crate) fn retire(&mut self, host: Host) {
        self.hosts.remove(&host);
        self.clients.retain(|route, _| route.client != host);
    }

    /// Sends a datagram from the pod's host port, as a SIP phone does to register. The external host's
    /// probes to that port then have the addresses and ports of its replies.
    pub(crate) fn greet(&self, pod: PodId) -> Result<()> {
        if pod.has_host_port() {
            let port = host_port(pod);
            self.hosts[&Host::Pod(pod)]
                .sockets
                .greet(port, SocketAddr::new(external(Family::V4), port))?;
        }
        Ok(())
    }

    /// Starts and stops clients, so that each route of `world` has one.
    pub(crate) fn follow(&mut self, world: &World) {
        let addresses = self.shared.addresses.read().unwrap().clone();
        let routes = world.routes().into_iter();
        let wanted = BTreeMap::from_iter(
            routes.filter_map(|route| Some((route, addresses.destination(route)?))),
        );
        self.clients.retain(|route, running| wanted.get(route) == Some(&running.destination));

        let count = u32::try_from(wanted.len()).unwrap();
        self.period.send_replace(PERIOD_MIN.max(SPACING * count));

        for (position, (route, destination)) in (0..).zip(wanted) {
            self.clients.entry(route).or_insert_with(|| {
                let sockets = self.hosts[&route.client].sockets.clone();
                let client = Client::new(route, destination, sockets, Arc::clone(&self.shared));
                let task =
                    self.runtime.spawn(client.run(SPACING * position, self.period.subscribe()));
                Running { destination, task: task.abort_handle() }
            });
        }
    }

    /// The time in which every route gets a probe.
    pub(crate) fn sweep_time(&self) -> Duration {
        *self.period.borrow() + probes::TIMEOUT
    }
}
