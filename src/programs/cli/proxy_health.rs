//! The Ingress proxy's part of `weft status`.

use std::path::Path;

use anyhow::Result;
use api::{Problem, ProblemTopic};
use proxy::report::Report;

/// The link that `systemctl enable weft-ingress` creates. systemd removes the socket of a stopped proxy.
const ENABLED_UNIT: &str = "/etc/systemd/system/multi-user.target.wants/weft-ingress.service";

/// Whether this host should have a proxy at its default socket.
pub(super) fn is_expected() -> bool {
    [ingress::admin::DEFAULT_SOCKET, ENABLED_UNIT].iter().any(|path| Path::new(path).exists())
}

/// Returns the problem of a proxy that is down or refuses some requests.
pub(super) fn problem(answer: Result<Report>) -> Option<Problem> {
    let text = match answer {
        Ok(report) => closed_routes(&report)?,
        Err(error) => format!("{error:#}"),
    };
    Some(Problem { topic: ProblemTopic::Objects, text })
}

fn closed_routes(report: &Report) -> Option<String> {
    let closed = Vec::from_iter(report.routes.iter().filter(|route| route.error.is_some()));
    let text = match closed.first() {
        Some(first) => format!(
            "the Ingress proxy rejects all requests for {} of its routes, such as {}{} of {}: {}",
            closed.len(),
            first.host,
            first.path,
            first.route,
            first.error.as_deref().unwrap_or_default()
        ),
        None if report.has_rejections() => {
            "the Ingress proxy has rejected an object or a setting".to_owned()
        }
        None => report.doubtful_passthrough()?,
    };
    Some(format!("{text}. Run `weft ingress list`"))
}
