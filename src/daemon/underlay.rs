//! The underlay address: chosen at start, looked after, and replaced by another one when it is gone.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use overlay::underlay::{self, Underlay, UnderlaySelector};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::api::ProblemTopic;
use crate::control::{Control, SharedControl, Topic};
use crate::events::Code;

/// How often in a row the underlay address is missed before another one is taken: a lease that is renewed may
/// take it away for a moment.
const GONE_LOOKS: u32 = 2;

/// How long the name of a seed may take to be resolved.
const RESOLVE_MAX: Duration = Duration::from_secs(5);

/// The address that the tunnel is at, if there is one, and the choice of the next one.
#[derive(Debug, Default)]
pub(super) struct UnderlayAddress {
    known: Option<Underlay>,
    choosing: Option<JoinHandle<Result<Option<Underlay>>>>,
    looks_without_address: u32,
}

impl UnderlayAddress {
    /// The one that is in use.
    pub(super) fn known(&self) -> Option<&Underlay> {
        self.known.as_ref()
    }

    /// Begins to choose one.
    pub(super) fn choose(&mut self, config: &Arc<NodeConfig>, control: &SharedControl) {
        self.replace(None, config, control);
    }

    fn replace(
        &mut self,
        former: Option<Underlay>,
        config: &Arc<NodeConfig>,
        control: &SharedControl,
    ) {
        let choice = choose(Arc::clone(config), control.clone(), former);
        self.choosing = Some(tokio::spawn(choice));
    }

    /// Waits for the choice, for ever when none is being made. Returns whether there is another address now.
    pub(super) async fn chosen(&mut self) -> Result<bool> {
        let Some(choice) = &mut self.choosing else {
            return std::future::pending().await;
        };
        let chosen = choice.await;
        self.choosing = None;
        let chosen = chosen.context("the choice of the underlay address panicked")??;
        if chosen.is_some() {
            self.known = chosen;
            self.looks_without_address = 0;
            return Ok(true);
        }
        Ok(false)
    }

    /// Looks whether the address is still there and as it was, or for one if there is none. Returns whether other
    /// nodes have to be told of a change.
    pub(super) async fn look(
        &mut self,
        config: &Arc<NodeConfig>,
        control: &SharedControl,
    ) -> Result<bool> {
        let Some(known) = self.known.clone() else {
            if self.choosing.is_none() {
                self.choose(config, control);
            }
            return Ok(false);
        };
        match look_after(config, control, known.clone()).await? {
            Look::Same => self.looks_without_address = 0,
            Look::Resized(changed) => {
                self.known = Some(changed);
                return Ok(true);
            }
            Look::Gone => {
                self.looks_without_address += 1;
                let is_gone = self.looks_without_address >= GONE_LOOKS;
                if is_gone && self.choosing.is_none() && may_replace(config, &known) {
                    self.replace(Some(known), config, control);
                }
            }
        }
        Ok(false)
    }
}

/// Looks for the underlay address and opens the tunnel there, in place of the `former` one that is gone. `None`
/// when there is none yet.
async fn choose(
    config: Arc<NodeConfig>,
    control: SharedControl,
    former: Option<Underlay>,
) -> Result<Option<Underlay>> {
    let seeds = match config.underlay.address {
        UnderlaySelector::Auto => resolve_seeds(&config).await,
        // The seeds do not matter then.
        UnderlaySelector::Address(_)
        | UnderlaySelector::Interface(_)
        | UnderlaySelector::Cidr(_) => Vec::new(),
    };
    let work = move |control: &mut Control| {
        let mut chosen = match underlay::choose(&config.underlay.address, &seeds) {
            Ok(chosen) => chosen,
            // That the former one is gone is told already.
            Err(_) if former.is_some() => return Ok(None),
            Err(error) => {
                control.raise(Topic::Node(ProblemTopic::Underlay), error.to_string());
                return Ok(None);
            }
        };
        chosen.mtu = config.underlay.mtu.unwrap_or(chosen.mtu);
        let Underlay { address, interface, mtu } = &chosen;
        let about: [(&str, &dyn ToString); 3] =
            [("address", address), ("interface", interface), ("mtu", mtu)];
        match &former {
            // It has come back meanwhile.
            Some(former) if former.address == *address => return Ok(None),
            Some(former) => {
                let before: (&str, &dyn ToString) = ("before", &former.address);
                let about: Vec<_> = about.into_iter().chain([before]).collect();
                let text = "the underlay address has changed: this node goes on under the new one";
                control.events().emit(Code::UnderlayChanged, text, &about);
            }
            None => control.events().emit(Code::UnderlayChosen, "underlay", &about),
        }
        control.set_underlay(chosen.clone())?;
        Ok(Some(chosen))
    };
    control.with(work).await?
}

/// Resolves all seeds at a time. Those that take too long are left out, and tried again with the next
/// choice.
async fn resolve_seeds(config: &NodeConfig) -> Vec<SocketAddr> {
    let mut lookups = JoinSet::new();
    for (host, port) in config.seed_endpoints() {
        let host = host.to_owned();
        lookups.spawn(async move {
            let found = timeout(RESOLVE_MAX, tokio::net::lookup_host((host.as_str(), port))).await;
            match found {
                Ok(Ok(addresses)) => addresses.collect(),
                Ok(Err(error)) => {
                    tracing::warn!(seed = host, %error, "the seed's name cannot be resolved");
                    Vec::new()
                }
                Err(_elapsed) => {
                    tracing::warn!(seed = host, "the seed's name is not resolved in time");
                    Vec::new()
                }
            }
        });
    }
    lookups.join_all().await.concat()
}

/// What became of the underlay address.
enum Look {
    Same,
    /// Its MTU has changed, and is taken up already.
    Resized(Underlay),
    Gone,
}

/// Looks whether the underlay is still as it was: the address may vanish, the MTU may change.
async fn look_after(
    config: &Arc<NodeConfig>,
    control: &SharedControl,
    known: Underlay,
) -> Result<Look> {
    let config = Arc::clone(config);
    let work = move |control: &mut Control| {
        let topic = Topic::Node(ProblemTopic::Underlay);
        let Ok(mut found) = underlay::choose(&UnderlaySelector::Address(known.address), &[]) else {
            let then = match may_replace(&config, &known) {
                true => {
                    "another one that fits `address` under [underlay] is taken as soon as there is one"
                }
                false => "bring it back, or name another one under [underlay] and restart weftd",
            };
            let problem =
                format!("the underlay address {} is gone from this host: {then}", known.address);
            control.raise(topic, problem);
            return Ok(Look::Gone);
        };
        control.clear(&topic);
        found.mtu = config.underlay.mtu.unwrap_or(found.mtu);
        if found == known {
            return Ok(Look::Same);
        }
        let about: [(&str, &dyn ToString); 2] = [("mtu", &found.mtu), ("before", &known.mtu)];
        let text = "the underlay's MTU has changed";
        control.events().emit(Code::UnderlayChanged, text, &about);
        control.set_underlay(found.clone())?;
        Ok(Look::Resized(found))
    };
    control.with(work).await?
}

/// Whether another underlay address may be taken when the one in use is gone.
fn may_replace(config: &NodeConfig, known: &Underlay) -> bool {
    config.underlay.address != UnderlaySelector::Address(known.address)
}
