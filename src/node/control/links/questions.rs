//! The questions with which `weft explain` learns whether a linked cluster admits a connection.
//!
//! ```text
//!  node ── direct message ──► its gateway ── link ──► the other cluster's gateway, which has all its policies
//! ```

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use clusterset::gateway::{Command, Question, Verdict};
use clusterset::link::{Link, LinkId};
use conf::cluster::Protocol;
use overlay::node_id::NodeId;
use plan::compile::policies::protocol_of;
use plan::explain::links::{Answer, Crossing};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use vswitch::policy::{self, Traffic, Why, evaluate_ingress};
use vswitch::tables::Route;

use super::Links;

const PENDING_MAX: usize = 64;
const LIFE: Duration = Duration::from_secs(5);
const REASON_LEN_MAX: usize = 300;

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    LinkQuestion(LinkId, Question),
    LinkVerdict(Verdict),
}

#[derive(Debug)]
enum Asker {
    Own(oneshot::Sender<Answer>),
    Node(NodeId),
}

#[derive(Debug, Default)]
pub(super) struct Pending {
    askers: BTreeMap<u64, (Asker, Instant)>,
    asked: u64,
}

impl Pending {
    pub(super) fn expire(&mut self, now: Instant) {
        self.askers.retain(|_, (_, since)| now < *since + LIFE);
    }
}

impl Links<'_> {
    fn link_to(&self, address: IpAddr) -> Option<&Link> {
        let mut links = self.state.routes.keys().filter_map(|id| self.state.table.links().get(id));
        links.find(|link| link.local_ranges().any(|range| range.contains(address)))
    }

    /// Describes the link to `to`, if that address has one.
    pub(crate) fn crossing(&self, to: IpAddr) -> Option<Crossing> {
        let link = self.link_to(to)?;
        let gateway = self.gateways().chosen(link).map(|member| member.name.clone());
        Some(Crossing { cluster: link.title(), gateway, address: link.ranges().to_remote(to)? })
    }

    /// Whether `from` is in a linked cluster, and `to` is something that it cannot connect to.
    pub(crate) fn keeps_out(&self, from: IpAddr, to: IpAddr) -> bool {
        let tables = self.engine.tables();
        self.link_to(from).is_some_and(|link| {
            !link.ranges().is_own(to)
                || tables.route(to) == Route::Host
                || tables.is_host_elsewhere(to)
        })
    }

    /// Asks the cluster of `to` about a connection. The receiver fails if the question cannot be sent.
    pub(crate) fn ask(
        &mut self,
        from: IpAddr,
        to: SocketAddr,
        protocol: Protocol,
    ) -> oneshot::Receiver<Answer> {
        let from = self.cx.plan.addresses.tunnel_source(from, to.ip()).unwrap_or(from);
        let (sender, receiver) = oneshot::channel();
        self.state.questions.asked += 1;
        let id = self.state.questions.asked
            ^ self
                .cx
                .identity
                .id
                .vtep_mac()
                .0
                .iter()
                .fold(0, |id, byte| id << 8 | u64::from(*byte))
                << 16;
        let way = self.link_to(to.ip()).and_then(|link| {
            Some((link.id, self.gateways().chosen(link)?.id, link.ranges().to_remote(to.ip())?))
        });
        if let Some((link, gateway, address)) = way {
            let question = Question { id, from, to: address, protocol, port: to.port() };
            self.forward(Asker::Own(sender), gateway, link, question);
        }
        receiver
    }

    fn forward(&mut self, asker: Asker, gateway: NodeId, link: LinkId, question: Question) {
        if self.state.questions.askers.len() >= PENDING_MAX {
            return;
        }
        self.state.questions.askers.insert(question.id, (asker, Instant::now()));
        if gateway != self.cx.identity.id {
            self.send(gateway, &Message::LinkQuestion(link, question));
        } else if self.state.gateway.shared.is_some() {
            self.state.gateway.commands.push(Command::Ask(link, question));
        }
    }

    /// Returns whether another node's message is about a link.
    pub(in crate::control) fn receive_message(&mut self, from: NodeId, text: &str) -> bool {
        match serde_json::from_str(text) {
            Ok(Message::LinkQuestion(link, question)) => {
                self.forward(Asker::Node(from), self.cx.identity.id, link, question);
            }
            Ok(Message::LinkVerdict(verdict)) => self.deliver(verdict),
            Err(_of_another_feature) => return false,
        }
        true
    }

    pub(super) fn deliver(&mut self, mut verdict: Verdict) {
        verdict.reason = verdict
            .reason
            .chars()
            .filter(|c| c.is_ascii_graphic() || *c == ' ')
            .take(REASON_LEN_MAX)
            .collect();
        match self.state.questions.askers.remove(&verdict.id) {
            // The asker may have given up.
            Some((Asker::Own(sender), _)) => {
                _ = sender.send(Answer { is_allowed: verdict.is_allowed, reason: verdict.reason });
            }
            Some((Asker::Node(node), _)) => self.send(node, &Message::LinkVerdict(verdict)),
            None => {}
        }
    }

    fn send(&self, to: NodeId, message: &Message) {
        let text = serde_json::to_string(message).expect("a message has no maps");
        // Without gossip, the asker reports that there is no answer.
        _ = self.cx.attributes.channels.outgoing.send((to, text));
    }

    /// Answers the question of the cluster at the other end of `link`.
    pub(super) fn judge(&self, link: &Link, question: Question) -> Verdict {
        let (Question { id, to, protocol, port, .. }, ranges, tables) =
            (question, link.ranges(), self.engine.tables());
        let denied = |reason: &str| Verdict { id, is_allowed: false, reason: reason.to_owned() };
        let Some(from) = ranges.to_local(question.from).filter(|_| ranges.is_own(to)) else {
            return denied("only the addresses of the pod ranges cross the link");
        };
        match tables.route(to) {
            Route::Node(_) if !tables.is_host_elsewhere(to) => {}
            Route::Port(_) => {}
            Route::Node(_) | Route::Host => {
                return denied("nodes accept no connections from linked clusters");
            }
            Route::Router | Route::Nobody | Route::Outside => {
                return denied("no pod has this address");
            }
        }
        let traffic = Traffic::Port { protocol: protocol_of(protocol), port };
        let verdict = evaluate_ingress(
            tables.policies(),
            &policy::Question { from, to, traffic, is_own_node: false },
        );
        let reason = match verdict.why {
            Why::Rule(rule) => format!("{rule} matches"),
            Why::NoMatch => {
                let names =
                    Vec::from_iter(verdict.isolating.iter().take(3).map(ToString::to_string));
                format!("no ingress rule of {} matches", names.join(", "))
            }
            Why::NoRules | Why::NotIsolated | Why::Itself | Why::OwnNode => {
                "no policy isolates the pod".to_owned()
            }
        };
        let reason = format!("{reason:.REASON_LEN_MAX$}, and the client is {from} there");
        Verdict { id, is_allowed: verdict.passes(), reason }
    }
}
