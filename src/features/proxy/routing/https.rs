//! Redirects from plain HTTP to HTTPS.

use http::StatusCode;
use objects::cluster::gateway::ListenerProtocol;

use super::listener::Listener;
use super::matched::Matched;
use super::policy::{HttpsRedirect, Policy};
use super::port::Entrance;
use super::reply::Reply;
use super::request::{Request, host_of};
use super::route::Route;
use super::table::Table;
use crate::message::fields::starts_with;
use crate::message::head::ResponseHead;

const HTTPS_PORT: u16 = 443;

const FOR_LOGIN: &str = "a login needs HTTPS";

/// Redirects a request whose route serves only HTTPS.
pub(super) fn redirect(table: &Table, route: &Route, request: &Request<'_>) -> Result<(), Reply> {
    let wants_https = !request.is_https
        && match route.policy.redirects.https {
            HttpsRedirect::Never | HttpsRedirect::ForLogin => false,
            HttpsRedirect::WithTls => table.has_tls(&request.host),
            HttpsRedirect::Always => true,
        };
    if wants_https { send_on(route, request, "HTTPS is required") } else { Ok(()) }
}

/// Redirects a request that needs a login, if its host has TLS.
pub(super) fn redirect_login(
    table: &Table,
    route: &Route,
    request: &Request<'_>,
) -> Result<(), Reply> {
    let wants_https = !request.is_https
        && route.policy.redirects.https != HttpsRedirect::Never
        && table.offers_tls(&request.host, route);
    if wants_https { send_on(route, request, FOR_LOGIN) } else { Ok(()) }
}

fn send_on(route: &Route, request: &Request<'_>, reason: &'static str) -> Result<(), Reply> {
    let Policy { redirects, class, .. } = &*route.policy;
    if route.is_exempt(&class.without_https) {
        return Ok(());
    }

    let original = class.forwarding.original_host(request).and_then(host_of);
    let target = request.redirected_target(redirects.keeps_final_slash);
    let location = format!("https://{}{target}", original.as_deref().unwrap_or(&request.host));
    Err(Reply::redirect(class.redirect_status, location, reason))
}

/// Returns the redirect that replaces a response of a backend or an authentication service, if the
/// client would answer that response with a password in plaintext although the host has TLS.
pub(crate) fn instead_of_challenge(
    table: &Table,
    (request, matched): (&Request<'_>, &Matched<'_>),
    response: &ResponseHead,
) -> Option<Reply> {
    let is_basic = |challenge: &[u8]| starts_with(challenge, "basic");
    let asks_for_password = response.status == StatusCode::UNAUTHORIZED
        && response.fields.elements("www-authenticate").any(is_basic);
    if request.is_https || !asks_for_password {
        return None;
    } else if matched.rule.is_none() {
        return redirect_login(table, matched.route?, request).err();
    }

    let port = match port_of_gateway(table, request)? {
        HTTPS_PORT => String::new(),
        port => format!(":{port}"),
    };
    let location = format!("https://{}{port}{}", request.host, request.target);
    Some(Reply::redirect(StatusCode::PERMANENT_REDIRECT, location, FOR_LOGIN))
}

/// Returns the port on which the request's Gateway has HTTPS routes for its host.
fn port_of_gateway(table: &Table, request: &Request<'_>) -> Option<u16> {
    let gateways = &table.gateways;
    let own = match &request.peer.entrance {
        Entrance::Gateway(port) => port,
        Entrance::Ingress(number) => gateways.sharing(*number)?,
    };

    let serves_https = |listener: &&Listener| {
        listener.settings.protocol == ListenerProtocol::Https
            && listener.entries(&request.host).next().is_some()
    };
    let ports = gateways.listeners.keys().filter(|port| port.gateway == own.gateway);
    let listeners = ports.filter_map(|port| gateways.listener(port, &request.host));
    let numbers = listeners.filter(serves_https).map(|listener| listener.settings.port);
    numbers.min_by_key(|number| (*number != HTTPS_PORT, *number))
}
