//! Execution of tables: rows run concurrently, and the requests of a row in order.

use std::collections::{BTreeMap, BTreeSet};
use std::env;

use anyhow::{Result, ensure};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, LocalSet};

use crate::backend::{self, VIOLATIONS};
use crate::client::{Call, Outcome};
use crate::expect::{Mismatches, reached};
use crate::gateway_rows;
use crate::manifests::{self, Site, full_name};
use crate::message::Message;
use crate::proxy::{Files, Proxy, eventually, isolated};
use crate::table::{self, Map, Request, Row, Table};

static RUNNING_ROWS: Semaphore = Semaphore::const_new(24);

/// Runs the tables of one file, and reports all mismatches together.
pub(crate) fn run(name: &str) {
    let filter = env::var("WEFT_ROW").unwrap_or_default();
    let mut tables = table::load(name);
    tables.retain_mut(|table| {
        table.rows.retain(|row| row.name.contains(&filter));
        !table.rows.is_empty()
    });
    assert!(!tables.is_empty(), "{name}.yaml has no row whose name contains {filter:?}");
    let mut failures = Vec::new();
    isolated(LocalSet::new().run_until(async {
        for table in &tables {
            if let Err(error) = run_table(table, &mut failures).await {
                failures.push(format!(
                    "the table that starts with {:?}: {error:#}",
                    table.rows[0].name
                ));
            }
        }
    }));
    failures.extend(VIOLATIONS.lock().unwrap().iter().map(|text| format!("a backend got {text}")));
    let report: String =
        failures.iter().map(|failure| format!("{name}.yaml: {failure}\n")).collect();
    assert!(failures.is_empty(), "{} mismatches:\n{report}", failures.len());
}

async fn run_table(table: &Table, failures: &mut Vec<String>) -> Result<()> {
    let files = Files::new();
    files.apply("shared", &manifests::shared(table));
    let mut runs = Vec::new();
    for row in &table.rows {
        assert!(!row.requests.is_empty(), "{:?} has no request", row.name);
        for class in row.classes() {
            let number = (runs.len() + 1).try_into().expect("a table has at most 127 rows");
            let site = Site { number, class };
            let row = site.expand(row);
            files.apply(&site.namespace(), &site.objects(&row));
            runs.push(Run::new(site, row));
        }
    }
    let (report, proxy) =
        tokio::join!(files.check(&table.flags), Proxy::start(&files, &table.flags));
    let (report, proxy) = (report?, proxy?);
    let mut tasks = JoinSet::new();
    for run in runs {
        tasks.spawn_local(run.send_all());
    }
    let mut runs = tasks.join_all().await;
    runs.sort_by_key(|run| run.site.number);
    let log = flushed_log(table, &files).await;
    let live = files.list().await?;
    proxy.stop().await?;
    let log = log?;

    let mut settings = Mismatches::default();
    for key in table.configmap.keys().chain(table.check.keys()).collect::<BTreeSet<_>>() {
        settings.finding(&report["configmap"], key, "supported", table.check.get(key));
    }
    failures.extend(settings.0.iter().map(|line| format!("ConfigMap: {line}")));
    for mut run in runs {
        run.compare_findings(&report);
        run.compare_log(&log);
        let statuses = gateway_rows::statuses(&live, &run.site.namespace());
        for (key, pattern) in &run.row.status {
            run.mismatches.compare(key, pattern.as_deref(), statuses.get(key).map(String::as_str));
        }
        let label = format!("{} [{}]", run.row.name, run.site.class);
        failures.extend(run.mismatches.0.iter().map(|line| format!("{label}: {line}")));
    }
    Ok(())
}

/// Returns the access log once it has the line of a final request, and so all earlier ones.
async fn flushed_log(table: &Table, files: &Files) -> Result<Vec<Value>> {
    let site = Site { number: 0, class: "" };
    backend::prepare(&site.namespace(), Default::default(), Default::default());
    let headers = Map::from([("User-Agent".into(), "final".into())]);
    let mut request = Request { headers, from: Some("192.0.2.250".into()), ..Request::default() };
    if table.configmap.contains_key("use-proxy-protocol") {
        request.preamble = "PROXY TCP4 192.0.2.250 192.0.2.1 1024 80\r\n".into();
    }
    let outcome = Call::new(&site, request).send().await;
    let is_logged = async || files.access_log().iter().any(|line| line["user_agent"] == "final");
    ensure!(eventually(is_logged).await, "the final request is not in the access log: {outcome:?}");
    Ok(files.access_log())
}

/// One row in one class.
struct Run {
    site: Site,
    row: Row,
    mismatches: Mismatches,
    cookies: Map,
    /// The endpoints reached, by Service.
    endpoints: BTreeMap<String, BTreeSet<String>>,
    /// The number of requests from the row's own address that the proxy refused, by status.
    refusals: BTreeMap<u64, usize>,
    held: JoinSet<Outcome>,
}

impl Run {
    fn new(site: Site, row: Row) -> Self {
        let (mismatches, cookies, endpoints, refusals, held) = Default::default();
        Self { site, row, mismatches, cookies, endpoints, refusals, held }
    }

    async fn send_all(mut self) -> Self {
        let _permit = RUNNING_ROWS.acquire().await.unwrap();
        for (ix, request) in self.row.requests.clone().iter().enumerate() {
            if request.class.as_deref().is_none_or(|class| class == self.site.class) {
                let mismatches = self.repeat(request).await.0;
                self.mismatches
                    .0
                    .extend(mismatches.iter().map(|line| format!("request {}: {line}", ix + 1)));
            }
        }
        self.held.shutdown().await;
        for (service, pattern) in &self.row.endpoints {
            let count = self.endpoints.get(service).map_or(0, BTreeSet::len).to_string();
            self.mismatches.compare(
                &format!("the endpoint count of {service}"),
                Some(pattern),
                Some(&count),
            );
        }
        self
    }

    async fn repeat(&mut self, request: &Request) -> Mismatches {
        let mut mismatches = Mismatches::default();
        let mut tally = BTreeMap::<_, usize>::new();
        for repetition in 0..request.repeat.unwrap_or(1) {
            let call = self.prepare(request, repetition);
            let namespace = self.site.namespace();
            if request.reply.hold {
                self.held.spawn(call.send());
                if !eventually(async || !backend::received(&namespace).is_empty()).await {
                    mismatches.0.push("it did not reach a backend".to_owned());
                    break;
                }
                continue;
            }
            let outcome = call.send().await;
            if request.copies > 0 {
                eventually(async || backend::received(&namespace).len() > request.copies).await;
            }
            let received = backend::received(&namespace);
            self.record(request, &outcome, &received);
            *tally.entry(format!("{} {}", outcome.status(), reached(&received))).or_default() += 1;
            if request.tally.is_empty() && mismatches.0.is_empty() {
                mismatches.exchange(request, &outcome, &received);
            }
        }
        let is_within = |result: &String| {
            let (min, max) = request.tally.get(result).copied().unwrap_or_default();
            (min..=max).contains(tally.get(result).unwrap_or(&0))
        };
        if !request.tally.is_empty() && !tally.keys().chain(request.tally.keys()).all(is_within) {
            mismatches.0.push(format!("the tally is {tally:?}, expected {:?}", request.tally));
        }
        mismatches
    }

    fn prepare(&self, request: &Request, repetition: usize) -> Call {
        backend::prepare(&self.site.namespace(), request.reply.clone(), request.auth_reply.clone());
        let mut request = request.clone();
        request.url = request.url.map(|url| url.replace("<n>", &repetition.to_string()));
        if self.row.cookies && !self.cookies.is_empty() {
            let cookies: Vec<_> =
                self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
            request.headers.insert("Cookie".to_owned(), cookies.join("; "));
        }
        Call::new(&self.site, request)
    }

    fn record(&mut self, request: &Request, outcome: &Outcome, received: &[Message]) {
        for Message { properties, .. } in received {
            let endpoints = self.endpoints.entry(properties["service"].clone()).or_default();
            endpoints.insert(properties["endpoint"].clone());
        }
        let Some(response) = outcome.responses.last() else { return };
        let cookies = response
            .values("Set-Cookie")
            .filter_map(|cookie| cookie.split(';').next()?.split_once('='));
        self.cookies.extend(cookies.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let status = response.properties["status"].parse().unwrap();
        if status >= 400 && reached(received) == "none" && request.from.is_none() {
            *self.refusals.entry(status).or_default() += 1;
        }
    }

    fn compare_findings(&mut self, report: &Value) {
        let reports = report["ingresses"].as_array().unwrap();
        for (name, ingress) in self.row.ingresses() {
            let name = format!("{}/{name}", self.site.namespace());
            let Some(report) = reports.iter().find(|report| report["name"] == name) else {
                return self.mismatches.0.push(format!("check does not report {name}"));
            };
            for (annotation, _, status) in ingress.all_annotations() {
                let pattern = ingress.check.get(annotation);
                self.mismatches.finding(
                    &report["annotations"],
                    &full_name(annotation),
                    status,
                    pattern,
                );
            }
        }
    }

    fn compare_log(&mut self, log: &[Value]) {
        let client = self.site.client();
        let lines: Vec<_> = log.iter().filter(|line| line["client"] == client).collect();
        if self.row.logged.is_some_and(|logged| logged == lines.is_empty()) {
            self.mismatches.0.push(format!("the access log has {} lines", lines.len()));
        }
        for (status, count) in &self.refusals {
            let has_reason =
                |line: &Value| line["reason"].as_str().is_some_and(|reason| !reason.is_empty());
            let logged =
                lines.iter().filter(|line| line["status"] == *status && has_reason(line)).count();
            if logged < *count {
                self.mismatches.0.push(format!(
                    "{logged} of {count} refusals with {status} are logged with a reason"
                ));
            }
        }
        let reasons: BTreeSet<_> =
            lines.iter().filter_map(|line| line["reason"].as_str()).collect();
        if let (Some(last), false) = (self.mismatches.0.last_mut(), reasons.is_empty()) {
            *last += &format!(" (the row's logged reasons: {reasons:?})");
        }
    }
}
