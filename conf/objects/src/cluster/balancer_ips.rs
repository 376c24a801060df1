//! Assignment of LoadBalancer IPs to Services, as a function of the pools and the Services.
//!
//! Recorded addresses, those in statuses and requested ones come first. The other Services follow in name
//! order, and each takes the first free address in a sequence derived from its name. With
//! Kubernetes, the status records the result, and a Service never loses its address except to move
//! to one that it asks for, or because another Service has the same.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::address_pools::{PoolConfig, Pools};
use super::holding::Holding;
use super::object::{FamilyPolicy, IpFamily, Service};
use super::pool::{Space, preferences};
use super::service_map::{Authority, ServiceProblem, ServiceView};

/// Maximum number of addresses of one sharing key that a Service tries to join.
const SHARED_TRIES_MAX: usize = 64;

const POOL_FIELD: &str = "metadata.annotations[address-pool]";
const STATUS_FIELD: &str = "status.loadBalancer.ingress";

/// The addresses allocated to a Service of type LoadBalancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant<'a> {
    /// The Service.
    pub service: &'a Service,
    /// The LoadBalancer IPs, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// The reasons for any missing addresses.
    pub problems: Vec<ServiceProblem>,
}

/// Allocates LoadBalancer IPs from `pool` to the Services of a Kubernetes cluster. Cluster IPs and
/// node ports are ignored.
///
/// A Service gets the address it requests if it can share it with all holders. Otherwise it keeps
/// the address in its status. The remaining Services get free addresses.
pub fn grant_load_balancers<'a>(
    pool: &[IpNetwork],
    services: impl Iterator<Item = &'a ServiceView>,
) -> Vec<Grant<'a>> {
    let mut services = Vec::from_iter(services.map(|view| Applicant {
        service: &view.service,
        families: &view.families,
        edited: 0,
        holding: None,
    }));
    services.sort_by_key(|applicant| &applicant.service.id);
    let all = assign(&Pools::new(pool, &BTreeMap::new()), Authority::Kubernetes, &services);
    all.into_iter().map(|(grant, _)| grant).collect()
}

/// A Service of type LoadBalancer.
#[derive(Clone, Copy)]
pub(super) struct Applicant<'a> {
    pub(super) service: &'a Service,
    pub(super) families: &'a [IpFamily],
    /// Greater for a later edit of its ports or its sharing. Of two Services that can no longer share
    /// an address, the one that was edited last gives it up.
    pub(super) edited: u64,
    /// Its record, which stands in for the status without Kubernetes.
    pub(super) holding: Option<&'a Holding>,
}

/// Returns a grant for each of the `services` that the pools serve, with the addresses in its status
/// that belong to others. They must be sorted by name.
pub(super) fn assign<'a>(
    pools: &Pools,
    authority: Authority,
    services: &[Applicant<'a>],
) -> Vec<(Grant<'a>, Vec<IpAddr>)> {
    let mut ledger =
        Ledger { pools, holders: BTreeMap::new(), by_key: BTreeMap::new(), full: BTreeSet::new() };
    let (own, foreign): (Vec<_>, Vec<_>) =
        services.iter().copied().partition(|applicant| pools.serve(applicant.service));
    let mut all = Vec::from_iter(own.into_iter().map(Claim::new));
    match authority {
        Authority::Weft => {
            let mut by_age = Vec::from_iter(&mut all);
            by_age.sort_by_key(|claim| claim.holding.map(|holding| &holding.since));
            by_age.into_iter().for_each(|claim| ledger.keep_held(claim));
            all.iter_mut().for_each(|claim| ledger.take_declared(claim));
        }
        Authority::Kubernetes => {
            for Applicant { service, .. } in foreign {
                service.load_balancer.ingress.iter().for_each(|ip| ledger.hold(*ip, service));
            }
            // A Service that has stopped sharing leaves the address to those that have not.
            let mut by_right = Vec::from_iter(&mut all);
            by_right
                .sort_by_cached_key(|claim| (claim.edited, claim.service.sharing_key().is_none()));
            by_right.into_iter().for_each(|claim| ledger.keep_status(claim));
            all.iter_mut().for_each(|claim| ledger.take_requested(claim));
        }
    }
    for claim in &mut all {
        if let Err(problem) = ledger.take_any(claim) {
            claim.problems.push(problem);
        }
    }
    let grant = |mut claim: Claim<'a>| {
        let addresses = claim.families.iter().filter_map(|family| claim.address(*family)).collect();
        claim.problems.dedup();
        (Grant { service: claim.service, addresses, problems: claim.problems }, claim.forfeited)
    };
    all.into_iter().map(grant).collect()
}

/// The progress of one Service.
struct Claim<'a> {
    service: &'a Service,
    families: &'a [IpFamily],
    edited: u64,
    holding: Option<&'a Holding>,
    addresses: [Option<IpAddr>; 2],
    forfeited: Vec<IpAddr>,
    /// The families for which any address of a suitable pool is still wanted.
    open: Vec<IpFamily>,
    problems: Vec<ServiceProblem>,
}

impl<'a> Claim<'a> {
    fn new(Applicant { service, families, edited, holding }: Applicant<'a>) -> Self {
        let (forfeited, open, problems) = Default::default();
        Self { service, families, edited, holding, addresses: [None; 2], forfeited, open, problems }
    }

    fn address(&self, family: IpFamily) -> Option<IpAddr> {
        self.addresses[family as usize]
    }

    fn in_status(&self, family: IpFamily) -> Option<IpAddr> {
        let mut ingress = self.service.load_balancer.ingress.iter().copied();
        ingress.find(|address| IpFamily::of(*address) == family)
    }
}

type Named<'p> = (&'p str, &'p PoolConfig);

/// The addresses that are in use so far.
struct Ledger<'a, 'p> {
    pools: &'p Pools,
    holders: BTreeMap<IpAddr, Vec<&'a Service>>,
    /// The addresses whose first holder has each sharing key, and whether they are IPv4.
    by_key: BTreeMap<(&'a str, bool), Vec<IpAddr>>,
    full: BTreeSet<(&'p str, IpFamily)>,
}

impl<'a, 'p> Ledger<'a, 'p> {
    /// Grants the recorded addresses that are still in a pool, unless the manifest names others.
    fn keep_held(&mut self, claim: &mut Claim<'a>) {
        let service = claim.service;
        for address in claim.holding.into_iter().flat_map(|holding| &holding.load_balancer_ips) {
            let family = IpFamily::of(*address);
            let declared =
                claim.in_status(family).or_else(|| Some(service.requested_address(family)?.0));
            let is_wanted = claim.families.contains(&family)
                && declared.is_none_or(|declared| declared == *address);
            let is_free =
                self.holders_of(*address).iter().all(|holder| conflict(service, holder).is_none());

            if is_wanted && is_free && self.pools.of(*address).is_some() {
                self.grant(claim, *address);
            }
        }
    }

    /// Grants the addresses that a manifest has in its status, or else requests.
    fn take_declared(&mut self, claim: &mut Claim<'a>) {
        for family in claim.families.iter().copied() {
            if let Some(kept) = claim.address(family) {
                self.review(claim, kept);
                continue;
            }

            let given = claim.in_status(family).map(|address| (address, STATUS_FIELD));
            match given.or_else(|| claim.service.requested_address(family)) {
                // The address is managed by another controller.
                Some((address, STATUS_FIELD)) if self.pools.of(address).is_none() => {
                    claim.addresses[family as usize] = Some(address);
                }
                Some((address, field)) => self.request(claim, address, field),
                None => claim.open.push(family),
            }
        }
    }

    /// Grants the addresses in the status.
    fn keep_status(&mut self, claim: &mut Claim<'a>) {
        let service = claim.service;
        for family in claim.families.iter().copied() {
            let Some(address) = claim.in_status(family) else { continue };
            let mut holders = self.holders_of(address).iter();
            if self.pools.of(address).is_none()
                || holders
                    .all(|holder| !self.pools.serve(holder) || conflict(service, holder).is_none())
            {
                self.grant(claim, address);
            } else {
                claim.forfeited.push(address);
            }
        }
    }

    /// Moves a Service to the addresses that it requests, and notes where it needs any other.
    fn take_requested(&mut self, claim: &mut Claim<'a>) {
        let service = claim.service;
        for family in claim.families.iter().copied() {
            let (kept, requested) = (claim.address(family), service.requested_address(family));
            if let Some((address, field)) = requested.filter(|(address, _)| Some(*address) != kept)
            {
                self.request(claim, address, field);
                continue;
            }
            match kept {
                Some(kept) => self.review(claim, kept),
                None => claim.open.push(family),
            }
        }
    }

    /// Compares an address that a Service keeps with its pool.
    fn review(&mut self, claim: &mut Claim<'a>, kept: IpAddr) {
        let service = claim.service;
        let family = IpFamily::of(kept);
        let Some((name, pool)) = self.pools.of(kept) else {
            claim.problems.extend(self.pools.requested_by(service).map(|wanted| {
                let reason = format!(
                    "{kept} is kept, but is not in the pool {}; add it there, or clear the status",
                    quoted(wanted)
                );
                ServiceProblem::new(STATUS_FIELD, reason)
            }));
            return;
        };

        if self.pools.requested_by(service).is_some_and(|wanted| wanted != name) {
            match service.requested_address(family) {
                Some((_, field)) => self.request(claim, kept, field),
                None => claim.open.push(family),
            }
        } else if let Some(objection) = pool.objection(service) {
            let reason = format!("{kept} is kept, but its pool {name} {objection}");
            claim.problems.push(ServiceProblem::new(STATUS_FIELD, reason));
        }
    }

    fn request(&mut self, claim: &mut Claim<'a>, address: IpAddr, field: &str) {
        match self.refusal(claim.service, address) {
            None => self.grant(claim, address),
            Some(reason) => claim.problems.push(ServiceProblem::new(field, reason)),
        }
    }

    /// Returns why `service` cannot have `address`.
    fn refusal(&self, service: &Service, address: IpAddr) -> Option<String> {
        let Some((name, pool)) = self.pools.of(address) else {
            let family = IpFamily::of(address);
            let ranges = self.pools.iter().flat_map(|(_, pool)| pool.ranges(family));
            return Some(match listed(ranges) {
                ranges if ranges.is_empty() => {
                    "no [services] load_balancer_pool or other pool is configured for this IP family".into()
                }
                ranges => format!("address is not in the pool {ranges}"),
            });
        };
        if let Some(wanted) = self.pools.requested_by(service).filter(|wanted| *wanted != name) {
            return Some(format!(
                "{address} is in the pool {name}, but address-pool names {}",
                quoted(wanted)
            ));
        }
        if let Some(objection) = pool.objection(service) {
            return Some(format!("{address} is in the pool {name}, which {objection}"));
        }
        if pool.avoids(address) {
            return Some(format!("{address} is excluded by avoid_buggy_ips in the pool {name}"));
        }
        self.holders_of(address).iter().find_map(|holder| {
            let why = conflict(service, holder)?;
            Some(format!("address is already allocated to Service {}; {why}", holder.id))
        })
    }

    /// Fills the open families from one pool. If no pool has them all, the first that has any is used.
    fn take_any(&mut self, claim: &mut Claim<'a>) -> Result<(), ServiceProblem> {
        if claim.open.is_empty() || self.pools.is_empty() {
            return Ok(());
        }
        let (service, open) = (claim.service, std::mem::take(&mut claim.open));
        let candidates = self.candidates(claim, &open)?;
        let mut best: Option<(Named<'p>, Vec<IpAddr>)> = None;
        for pool in candidates.iter().copied() {
            let found =
                Vec::from_iter(open.iter().filter_map(|family| self.find(pool, *family, service)));
            let is_complete = found.len() == open.len();
            if found.len() > best.as_ref().map_or(0, |(_, best)| best.len()) {
                best = Some((pool, found));
            }
            if is_complete {
                break;
            }
        }
        let tried = best.as_ref().map_or(candidates, |(pool, _)| vec![*pool]);
        let found = best.map(|(_, found)| found).unwrap_or_default();
        let is_moving = open.iter().any(|family| claim.address(*family).is_some());
        let missing =
            open.into_iter().filter(|family| found.iter().all(|ip| IpFamily::of(*ip) != *family));
        let missing = Vec::from_iter(missing);
        found.iter().for_each(|address| self.grant(claim, *address));
        for family in missing {
            let full =
                listed(tried.iter().filter(|(_, pool)| pool.has(family)).map(|(name, _)| name));
            if !full.is_empty() {
                let reason = format!("pool {full} is full; add {family} addresses to it");
                return Err(ServiceProblem::new("spec.type", reason));
            }
            if is_moving && !found.is_empty() {
                // It has moved to a pool that lacks this family.
                claim.addresses[family as usize] = None;
            }
            let is_required = service.family_policy == FamilyPolicy::RequireDualStack
                && tried.iter().any(|(name, _)| *name != Pools::DEFAULT);
            if is_required || (is_moving && found.is_empty()) || claim.addresses == [None; 2] {
                let pools = listed(tried.iter().map(|(name, _)| name));
                let reason =
                    format!("pool {pools} has no range of this family ({family}); add one");
                return Err(ServiceProblem::new("spec.ipFamilies", reason));
            }
        }
        Ok(())
    }

    /// Returns the pools from which a Service may get addresses of the `open` families.
    fn candidates(
        &self,
        claim: &Claim<'a>,
        open: &[IpFamily],
    ) -> Result<Vec<Named<'p>>, ServiceProblem> {
        let (service, pools) = (claim.service, self.pools);
        let Some(wanted) = self.pools.requested_by(service) else {
            // A second address from another pool could expose the Service on another network.
            let settled = claim.families.iter().filter(|family| !open.contains(family));
            let mut settled = settled.filter_map(|family| {
                claim.address(*family).or_else(|| Some(service.requested_address(*family)?.0))
            });
            let found = match settled.find_map(|address| pools.of(address)) {
                Some(pool) => vec![pool],
                None => pools.iter().filter(|(_, pool)| pool.auto_assign).collect(),
            };
            let found = Vec::from_iter(
                found.into_iter().filter(|(_, pool)| pool.objection(service).is_none()),
            );
            let reason = "no pool assigns addresses to this Service automatically; name one in the \
                          annotation metallb.io/address-pool";
            return if found.is_empty() {
                Err(ServiceProblem::new("spec.type", reason))
            } else {
                Ok(found)
            };
        };
        let reason = match pools.iter().find(|(name, _)| *name == wanted) {
            Some((name, pool)) => match pool.objection(service) {
                None => return Ok(vec![(name, pool)]),
                Some(objection) => format!("the pool {name} {objection}"),
            },
            None => {
                let names = listed(pools.iter().map(|(name, _)| name));
                format!("there is no pool {}; the pools are {names}", quoted(wanted))
            }
        };
        Err(ServiceProblem::new(POOL_FIELD, reason))
    }

    /// Returns an address of the pool that `service` can share, or else a free one.
    fn find(
        &mut self,
        (name, pool): Named<'p>,
        family: IpFamily,
        service: &'a Service,
    ) -> Option<IpAddr> {
        let shared =
            service.sharing_key().and_then(|key| self.by_key.get(&(key, family == IpFamily::V4)));
        let shared =
            shared.into_iter().flatten().rev().take(SHARED_TRIES_MAX).copied().find(|address| {
                // Without a request, joining must not cost the holders any of their nodes.
                let suits = |holder: &&Service| {
                    conflict(service, holder).is_none() && service.has_nodes_of(holder)
                };
                pool.ranges(family).any(|range| range.contains(*address))
                    && self.holders_of(*address).iter().all(suits)
            });
        if shared.is_some() || !pool.has(family) || self.full.contains(&(name, family)) {
            return shared;
        }
        let space = Space::new(pool.ranges(family).map(|range| range.len()).sum(), 0, []);
        let address = |mut number: u64| {
            pool.ranges(family).find_map(|range| {
                let found = range.nth(number);
                number = number.saturating_sub(range.len());
                found
            })
        };
        let free = preferences(&space, &service.id.to_string())
            .filter_map(address)
            .filter(|address| !self.pools.broadcasts.contains(address))
            .find(|address| !pool.avoids(*address) && !self.holders.contains_key(address));
        if free.is_none() {
            self.full.insert((name, family));
        }
        free
    }

    /// The address that this one replaces stays held, because the status still has it.
    fn grant(&mut self, claim: &mut Claim<'a>, address: IpAddr) {
        claim.addresses[IpFamily::of(address) as usize] = Some(address);
        self.hold(address, claim.service);
    }

    fn hold(&mut self, address: IpAddr, service: &'a Service) {
        let holders = self.holders.entry(address).or_default();
        if let Some(key) = service.sharing_key().filter(|_| holders.is_empty()) {
            self.by_key.entry((key, address.is_ipv4())).or_default().push(address);
        }
        holders.push(service);
    }

    fn holders_of(&self, address: IpAddr) -> &[&'a Service] {
        self.holders.get(&address).map_or(&[], Vec::as_slice)
    }
}

/// Returns why `service` cannot join `holder` on an address.
fn conflict(service: &Service, holder: &Service) -> Option<&'static str> {
    let same_port =
        || service.has_port_of(holder).then_some("to share it, they need different ports");
    service.sharing_objection(holder).or_else(same_port)
}

/// Joins the first few items for a message.
fn listed(items: impl Iterator<Item = impl ToString>) -> String {
    const SHOWN_MAX: usize = 8;
    let mut shown = Vec::from_iter(items.take(SHOWN_MAX + 1).map(|item| item.to_string()));
    if let Some(further) = shown.get_mut(SHOWN_MAX) {
        "...".clone_into(further);
    }
    shown.join(", ")
}

fn quoted(text: &str) -> String {
    format!("{:?}", super::parse::shorten(text))
}

#[cfg(test)]
mod tests;
