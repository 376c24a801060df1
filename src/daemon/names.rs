//! The name server's life. It listens before pods have their ports, and until they have them no more: a resolver asks
//! again after silence, and gives up at once when it is refused.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};
use conf::DnsConfig;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::api::ProblemTopic;
use crate::control::{SharedControl, Topic};
use crate::dns::{self, Dns};

/// How often it is tried again to listen where somebody else does.
const RETRY: Duration = Duration::from_secs(2);

/// A name server that moves to where the control side says.
pub(super) struct Names {
    stop: watch::Sender<bool>,
    following: JoinHandle<Result<Dns>>,
}

impl Names {
    /// Listens, unless the configuration leaves names to others. While an address is taken, it is tried again: pods have
    /// a network without it, too.
    pub(super) async fn start(config: &DnsConfig, control: &SharedControl) -> Result<Option<Self>> {
        let (resolver, mut places) =
            control.with(|control| (control.dns().cloned(), control.dns_addresses())).await?;
        let Some(resolver) = resolver else { return Ok(None) };
        let (stop, mut stopped) = watch::channel(false);
        let mut dns = Dns::start(config, &resolver, dns::PORT, &stopped);
        let mut is_well = listen(&mut dns, &mut places, control).await?;
        let control = control.clone();
        let following = tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = stopped.wait_for(|stop| *stop) => return Ok(dns),
                    changed = places.changed() => changed?,
                    () = tokio::time::sleep(RETRY), if !is_well => {}
                }
                is_well = listen(&mut dns, &mut places, &control).await?;
            }
        });
        Ok(Some(Self { stop, following }))
    }

    /// Lets go of the control side, and returns the server, which still answers.
    pub(super) async fn detach(self) -> Result<Dns> {
        self.stop.send_replace(true);
        self.following.await.context("who moves the name server panicked")?
    }
}

/// Whether it listens at all of the addresses now. If not, that is a problem of the node.
async fn listen(
    dns: &mut Dns,
    places: &mut watch::Receiver<Vec<IpAddr>>,
    control: &SharedControl,
) -> Result<bool> {
    let addresses = places.borrow_and_update().clone();
    let problem = dns.listen(&addresses).err().map(|error| {
        format!(
            "pods' names are not answered, since port {} of {} cannot be listened on: {error}. Stop what has \
             it (`ss -lpn sport = :53`), choose other addresses under [dns], or set enabled = false",
            dns::PORT,
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        )
    });
    let is_well = problem.is_none();
    let topic = Topic::Node(ProblemTopic::Dns);
    control.with(move |control| control.set_problem(topic, problem)).await?;
    Ok(is_well)
}
