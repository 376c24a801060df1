//! The assembly of the document.

use admin_client::Admin;
use anyhow::Result;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flowlog::Query;
use serde_json::{Value, json};

const STYLE: &str = include_str!("web/style.css");
/// Each file uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("web/dom.js"),
    include_str!("web/data.js"),
    include_str!("web/graph.js"),
    include_str!("web/layout.js"),
    include_str!("web/edges.js"),
    include_str!("web/map.js"),
    include_str!("web/views.js"),
    include_str!("web/filters.js"),
    include_str!("web/main.js"),
);

const CONNECTIONS_EXPORTED: usize = 5000;

/// Returns the page with all the data that it shows.
pub(crate) fn export(admin: &Admin, since_s: u32) -> Result<String> {
    let mut query = Query::default();
    (query.since_s, query.edges, query.labels) = (since_s, true, false);
    let edges = admin.flow_log(&query, true)?;
    (query.edges, query.max) = (false, CONNECTIONS_EXPORTED);
    let snapshot = json!({
        "time": jiff::Timestamp::now(),
        "edges": with_gaps(&edges),
        "connections": admin.flow_log(&query, true)?,
        "nodes": admin.node_reports()?,
        "pods": admin.workloads_of_pods()?,
        "policies": admin.policy_list()?,
    });
    Ok(document(&json!({"since": since_s, "snapshot": snapshot})))
}

pub(super) fn with_gaps(report: &flowlog::Report) -> impl serde::Serialize {
    #[derive(serde::Serialize)]
    struct WithGaps<'r> {
        #[serde(flatten)]
        report: &'r flowlog::Report,
        gaps: Vec<String>,
    }
    WithGaps { report, gaps: report.gaps() }
}

/// Its policy allows only this script and this style, and forbids the script to parse any text as HTML.
pub(super) fn document(data: &Value) -> String {
    let [script, style] =
        [SCRIPT, STYLE].map(|text| STANDARD.encode(digest(&SHA256, text.as_bytes())));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'"
    );
    // No name can end the element that holds the data.
    let data = data.to_string().replace('<', "\\u003c");
    format!(
        include_str!("web/page.html"),
        policy = policy,
        style = STYLE,
        data = data,
        script = SCRIPT
    )
}
