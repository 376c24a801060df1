//! The parts that the routes of the admin socket are made of.

use std::fmt::Display;
use std::sync::Arc;

use api::ErrorBody;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use futures_util::TryStream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::control::{Control, SharedControl};

/// The response to a request that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    status: StatusCode,
    error: String,
}

pub(super) type Result<T, E = Failure> = std::result::Result<T, E>;

impl Failure {
    pub(super) fn new(status: StatusCode, why: impl Display) -> Self {
        Self { status, error: format!("{why:#}") }
    }

    pub(super) fn bad_request(why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    pub(super) fn not_found(why: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, why)
    }

    pub(super) fn conflict(why: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, why)
    }

    pub(super) fn with_advice(self, advice: &str) -> Self {
        Self { error: format!("{}. {advice}", self.error), ..self }
    }

    pub(super) fn of_panic(panic: impl Display) -> Self {
        let why = format!("internal error in the daemon: {panic}; see its log");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, Json(ErrorBody { error: self.error })).into_response()
    }
}

/// Runs `work` on a blocking thread without the control lock.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    share::tasks::run_blocking(work).await.map_err(Failure::of_panic)
}

/// Runs `action` on a blocking thread, because the control plane writes files and calls the kernel.
pub(super) async fn blocking<T: Send + 'static>(
    control: SharedControl,
    action: impl FnOnce(&mut Control) -> T + Send + 'static,
) -> Result<T> {
    run_blocking(move || action(&mut control.lock())).await
}

/// Like [`blocking`], inside [`Control::update`].
pub(super) async fn update<T: Send + 'static>(
    control: SharedControl,
    change: impl FnOnce(&mut Control) -> T + Send + 'static,
) -> Result<T> {
    blocking(control, |control| control.update(change)).await
}

/// Returns a GET route that responds with the result of `query`.
pub(super) fn read<T: Serialize + 'static>(
    query: fn(&mut Control) -> T,
) -> MethodRouter<SharedControl> {
    read_then(query, |value| value)
}

/// Like [`read`], for a large result, which `finish` makes from a snapshot without the control lock.
pub(super) fn read_then<S: 'static, T: Serialize + 'static>(
    query: fn(&mut Control) -> S,
    finish: fn(S) -> T,
) -> MethodRouter<SharedControl> {
    // All such routes share one handler, which shortens the build.
    fn route(
        respond: Arc<dyn Fn(SharedControl) -> Response + Send + Sync>,
    ) -> MethodRouter<SharedControl> {
        get(|State(control)| run_blocking(move || respond(control)))
    }

    route(Arc::new(move |control| {
        let snapshot = query(&mut control.lock());
        Json(finish(snapshot)).into_response()
    }))
}

/// Returns a POST route that applies `change` to the request's body.
pub(super) fn write<B: DeserializeOwned + Send + 'static, T: Serialize + Send + 'static>(
    change: fn(&mut Control, B) -> Result<T>,
) -> MethodRouter<SharedControl> {
    post(move |State(control), Json(body)| async move {
        update(control, move |control| change(control, body)).await?.map(Json)
    })
}

/// Responds with a stream of JSON lines.
pub(super) fn json_lines(
    lines: impl TryStream<Ok: Into<Bytes>, Error: Into<axum::BoxError>> + Send + 'static,
) -> Response {
    ([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response()
}
