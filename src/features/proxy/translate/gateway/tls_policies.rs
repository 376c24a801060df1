//! BackendTLSPolicies, by the Services that they apply to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use objects::cluster::gateway::{Kind, Object, Spec, TlsPolicy};
use objects::cluster::{ClusterState, ObjectName};

use super::resolve::Resolver;
use super::status::{Condition, Outcome, ParentStatus, Problem, Status};
use crate::routing::tls::{BackendTls, Same, Verification};

/// Maximum number of ancestors in a policy's status. The policy applies to further Gateways too.
const ANCESTORS_MAX: usize = 16;

/// A Service, with the name of a port or with none.
type Target = (ObjectName, Option<Arc<str>>);

#[derive(Debug, Default)]
pub(super) struct TlsPolicies {
    all: Vec<Resolved>,
    /// The index of the oldest policy for each target.
    winners: BTreeMap<Target, usize>,
}

#[derive(Debug)]
struct Resolved {
    object: Arc<Object>,
    spec: TlsPolicy,
    verification: Result<Verification, Problem>,
    unresolved: Option<Problem>,
}

impl TlsPolicies {
    pub(super) fn new(resolver: &mut Resolver<'_>) -> Self {
        let mut policies = Self::default();
        for object in resolver.objects.gateways.by_age(Kind::BackendTlsPolicy) {
            let Spec::TlsPolicy(spec) = &object.spec else { continue };
            let (verification, unresolved) = match Problem::of_invalid(object) {
                Some(problem) => (Err(problem), None),
                None if spec.authorities.is_empty() => (Ok(Verification::System), None),
                None => {
                    let (trust, unresolved) = resolver.trust(&object.key, &spec.authorities);
                    (trust.map(|trust| Verification::Trust(Same(trust), usize::MAX)), unresolved)
                }
            };
            for target in &spec.targets {
                policies.winners.entry(target.clone()).or_insert(policies.all.len());
            }
            policies.all.push(Resolved {
                object: Arc::clone(object),
                spec: spec.clone(),
                verification,
                unresolved,
            });
        }
        policies
    }

    /// Returns the Services whose policies differ from those in `old`.
    pub(super) fn changes<'p>(&'p self, old: &'p Self) -> impl Iterator<Item = &'p ObjectName> {
        let winner = |policies: &'p Self, target: &Target| {
            let policy = &policies.all[*policies.winners.get(target)?];
            Some((&policy.object, &policy.verification))
        };
        let targets = self.winners.keys().chain(old.winners.keys());
        targets
            .filter(move |target| winner(self, target) != winner(old, target))
            .map(|(service, _)| service)
    }

    /// Returns the settings and the server name for a Service port. Fails if its policy is invalid.
    pub(super) fn find(
        &self,
        service: &ObjectName,
        port: &Arc<str>,
        state: &ClusterState,
    ) -> Result<Option<(BackendTls, Arc<str>)>, String> {
        let mut sections = [Some(Arc::clone(port)), None].into_iter();
        let Some(ix) = sections.find_map(|section| self.winners.get(&(service.clone(), section)))
        else {
            return self.check_sections(service, state).map(|()| None);
        };
        let Resolved { object, spec, verification, .. } = &self.all[*ix];
        let verification = verification
            .clone()
            .map_err(|problem| format!("{}: {}", object.key, problem.message))?;
        let alternative_names = spec.alternative_names.clone();
        let tls = BackendTls {
            sends_name: true,
            verification,
            alternative_names,
            ..BackendTls::default()
        };
        Ok(Some((tls, Arc::clone(&spec.hostname))))
    }

    /// Fails if a policy names a port that the Service lacks. It may be meant for any of the others.
    fn check_sections(&self, service: &ObjectName, state: &ClusterState) -> Result<(), String> {
        let own = self
            .winners
            .range((service.clone(), None)..)
            .take_while(|(target, _)| target.0 == *service);
        for (target, ix) in own {
            if let Some(why) = absence(target, state) {
                return Err(format!("{}: {why}", self.all[*ix].object.key));
            }
        }
        Ok(())
    }

    /// `gateways_of` returns the Gateways that have a route to a Service.
    pub(super) fn outcomes(
        &self,
        state: &ClusterState,
        gateways_of: impl Fn(&ObjectName) -> BTreeSet<ObjectName>,
    ) -> impl Iterator<Item = Outcome> {
        self.all.iter().map(move |policy| {
            let rejection = self.rejection(policy, state);
            let conditions = [
                Condition::unless("Accepted", rejection.as_ref()),
                Condition::unless("ResolvedRefs", policy.unresolved.as_ref()),
            ];
            let gateways = BTreeSet::from_iter(
                policy.spec.targets.iter().flat_map(|(service, _)| gateways_of(service)),
            );
            let warnings = Vec::from_iter(
                rejection.filter(|_| gateways.is_empty()).map(|problem| problem.message),
            );
            let parents =
                gateways.into_iter().take(ANCESTORS_MAX).map(|ObjectName { namespace, name }| {
                    ParentStatus {
                        kind: Kind::Gateway.as_str().into(),
                        namespace: Some(namespace),
                        name,
                        section: None,
                        port: None,
                        conditions: conditions.to_vec(),
                    }
                });
            Outcome::new(
                &policy.object,
                Status { parents: parents.collect(), warnings, ..Status::default() },
            )
        })
    }

    fn rejection(&self, policy: &Resolved, state: &ClusterState) -> Option<Problem> {
        let of_target = |target @ (service, _): &Target| {
            let winner = &self.all[self.winners[target]].object.key;
            if *winner != policy.object.key {
                return Some(Problem::new(
                    "Conflicted",
                    format!("the older {winner} applies to Service {service}"),
                ));
            }
            absence(target, state).map(|why| Problem::new("TargetNotFound", why))
        };
        policy.verification.clone().err().or_else(|| policy.spec.targets.iter().find_map(of_target))
    }
}

/// Says what is missing of a target, if anything is.
fn absence((service, section): &Target, state: &ClusterState) -> Option<String> {
    let Some(view) = state.service(&service.namespace, &service.name) else {
        return Some(format!("Service {service} does not exist"));
    };
    let missing = section
        .as_ref()
        .filter(|name| view.service.ports.iter().all(|port| port.name != **name))?;
    Some(format!("Service {service} has no port named {missing}"))
}
