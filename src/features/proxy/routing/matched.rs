//! What a request has matched.

use std::sync::Arc;

use super::access::Rule;
use super::policy::Policy;
use super::request::{Place, Request};
use super::route::{Route, Server, ServerSettings};
use super::rule;
use super::snippet::{Block, Edit, Edits};

/// What a request has matched. It also applies to a response that the proxy generates.
#[derive(Debug, Default)]
pub(crate) struct Matched<'t> {
    pub(crate) server: Option<&'t Server>,
    pub(crate) route: Option<&'t Route>,
    /// The policy under which the request is counted.
    pub(crate) policy: Option<&'t Arc<Policy>>,
    /// The `location` block of a snippet.
    pub(crate) location: Option<&'t Block>,
    /// The header edits of an `if` block.
    pub(crate) conditional: Option<&'t Edits>,
    /// The rule of a Gateway API route.
    pub(crate) rule: Option<&'t rule::Rule>,
    pub(crate) is_health_check: bool,
}

impl<'t> Matched<'t> {
    pub(crate) fn settings(&self) -> Option<&'t ServerSettings> {
        self.server?.settings.as_deref()
    }

    /// Returns the blocks of the host, the most specific last.
    pub(super) fn server_blocks(
        &self,
    ) -> impl DoubleEndedIterator<Item = &'t Block> + Clone + use<'t> {
        let own = self.settings().and_then(|settings| settings.snippet.as_deref());
        self.server.map(|server| &server.class.block).into_iter().chain(own)
    }

    /// Returns the header edits that apply, the most specific last.
    pub(crate) fn edits(&self) -> impl DoubleEndedIterator<Item = &'t Edits> + use<'t> {
        let of_route = self.route.and_then(|route| route.policy.snippet.as_deref());
        let blocks = self.server_blocks().chain(of_route).chain(self.location);
        blocks.map(|block| &block.edits).chain(self.conditional)
    }

    /// Returns the `allow` and `deny` rules of the most specific block that has any.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &'t Rule> + use<'t> {
        let of_route = self.route.map(|route| &route.policy.access.rules);
        self.inherited([self.location.map(|block| &block.rules), of_route], |block| &block.rules)
    }

    /// Returns the `add_header` directives of the most specific block that has any.
    pub(crate) fn added_headers(&self) -> impl Iterator<Item = &'t Edit> + use<'t> {
        let of_route = self.route.and_then(|route| route.policy.snippet.as_deref());
        let [location, route] = [self.location, of_route].map(|block| Some(&block?.edits.added));
        let inner = [self.conditional.map(|edits| &edits.added), location, route];
        self.inherited(inner, |block| &block.edits.added)
    }

    /// Returns the first `inner` list that is not empty, or else the host's. The server snippets of
    /// an Ingress and of the ConfigMap form one block, in this order.
    fn inherited<T: 't, const N: usize>(
        &self,
        inner: [Option<&'t Vec<T>>; N],
        of_block: fn(&'t Block) -> &'t Vec<T>,
    ) -> impl Iterator<Item = &'t T> + use<'t, T, N> {
        let own = inner.into_iter().flatten().find(|list| !list.is_empty());
        let of_host = self.server_blocks().rev().map(of_block).filter(move |_| own.is_none());
        own.into_iter().chain(of_host).flatten()
    }

    pub(super) fn set_route(&mut self, route: &'t Route, request: &mut Request<'t>) {
        (self.route, self.policy) = (Some(route), Some(&route.policy));
        let (ingress, backend) = (&route.policy.name, &route.backend.name);
        request.place = Place { ingress, backend, path: route.matcher.text() };
    }
}
