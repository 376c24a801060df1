//! The server of the page. It passes on a fixed list of read-only queries, and nothing else of the admin socket.

use std::net::TcpListener;
use std::sync::Arc;

use admin_client::Admin;
use anyhow::{Context as _, Result};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::extract::{Query, Request, State};
use axum::http::uri::Authority;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cni::rpc::ClientError;
use serde_json::json;
use share::tasks::{block_on, run_blocking};
use share::{LimitedListener, Limiter, Limits};

use super::page;

const CONNECTIONS: Limits = Limits { all: 128, each: 128 };

#[derive(Debug)]
pub(crate) struct Server {
    admin: Admin,
    token: String,
    page: String,
}

impl Server {
    /// Fails if the daemon does not answer.
    pub(crate) fn new(admin: Admin, since_s: u32) -> Result<Self> {
        admin.status()?;
        let mut token = [0; 24];
        aws_lc_rs::rand::fill(&mut token).context("cannot get a random token")?;
        Ok(Self {
            admin,
            token: URL_SAFE_NO_PAD.encode(token),
            page: page::document(&json!({"since": since_s})),
        })
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    pub(crate) fn run(self, listener: TcpListener) -> Result<()> {
        let server = Arc::new(self);
        let flows = |server, Query(query)| {
            ask(server, move |admin| {
                Ok(Json(page::with_gaps(&admin.flow_log(&query, true)?)).into_response())
            })
        };
        let explain = |server, Query(query)| {
            ask(server, move |admin| Ok(Json(admin.explain(&query)?).into_response()))
        };
        let router = Router::new()
            .route("/", get(Html(server.page.clone())))
            .route("/api/flows", get(flows))
            .route("/api/explain", get(explain))
            .route(
                "/api/nodes",
                get(|server| ask(server, |admin| Ok(Json(admin.node_reports()?).into_response()))),
            )
            .route(
                "/api/pods",
                get(|server| {
                    ask(server, |admin| Ok(Json(admin.workloads_of_pods()?).into_response()))
                }),
            )
            .route(
                "/api/policies",
                get(|server| ask(server, |admin| Ok(Json(admin.policy_list()?).into_response()))),
            )
            .layer(middleware::from_fn_with_state(Arc::clone(&server), guard))
            .with_state(server);
        listener.set_nonblocking(true)?;
        Ok(block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            axum::serve(LimitedListener::new(listener, Limiter::new(CONNECTIONS)), router).await
        })??)
    }
}

async fn guard(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    let [host, authorization] = [header::HOST, header::AUTHORIZATION]
        .map(|name| request.headers().get(name).map_or(&[][..], |value| value.as_bytes()));
    // Another site's name may resolve to loopback (DNS rebinding). A forwarded port may have any number.
    let is_local = Authority::try_from(host)
        .is_ok_and(|host| ["127.0.0.1", "localhost", "[::1]"].contains(&host.host()));
    let has_token = authorization
        .strip_prefix(b"Bearer ")
        .is_some_and(|token| verify_slices_are_equal(token, server.token.as_bytes()).is_ok());
    let response = if !is_local {
        (StatusCode::FORBIDDEN, "Open this page as 127.0.0.1 or localhost.").into_response()
    } else if has_token || request.uri().path() == "/" {
        next.run(request).await
    } else {
        (
            StatusCode::UNAUTHORIZED,
            "The token is missing or outdated. Open the address that `weft ui` has printed.",
        )
            .into_response()
    };
    let headers = [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ];
    (headers, response).into_response()
}

async fn ask(
    State(server): State<Arc<Server>>,
    query: impl FnOnce(&Admin) -> Result<Response> + Send + 'static,
) -> Response {
    let result =
        run_blocking(move || query(&server.admin)).await.context("the query panicked").flatten();
    result.unwrap_or_else(|error| match error.downcast_ref() {
        Some(ClientError::Refused { status: 400, message, .. }) => {
            (StatusCode::BAD_REQUEST, message.clone()).into_response()
        }
        _ => (StatusCode::BAD_GATEWAY, format!("{error:#}")).into_response(),
    })
}
