//! `weft ui`.

use std::fs::{self, File};

use lab::{Lab, WORLD};
use serde_json::json;

use super::browser::{Browser, ENTER, ESCAPE, LEFT, TAB, http, require_browser};
use super::{JOB, ONLY_WEB, PATIENCE, SERVICE, WEB, at, connect, is_denied, set_policies, shop};
use crate::common::flow_log::{Detail, restart_with_large_history};
use crate::common::manual::shell;
use crate::common::service::tcp;
use crate::common::within;
use crate::group::Group;

const PORT: u16 = 9147;
const MARKUP: &str = "</script><img src=//example.test onerror=alert(1)>";

/// Serves the page of n2 on the external host, and returns its address.
fn serve_page(lab: &Lab) -> (Group, String) {
    let (mut command, output) = (lab.command(WORLD, "sh").unwrap(), lab.dir().join("url"));
    command
        .args(["-c", r#"exec "$0" ui --socket "$1" >&2"#, env!("CARGO_BIN_EXE_weft")])
        .arg(lab.admin("n2").unwrap().socket());
    let server = Group::start_logging(&mut command, File::create(&output).unwrap());
    (
        server,
        within(PATIENCE, || {
            fs::read_to_string(&output)
                .unwrap()
                .split_once('\n')
                .map(|(url, _)| url.to_owned())
                .ok_or("no address")
        }),
    )
}

#[test]
fn the_server_needs_the_token_and_a_local_name_and_only_reads() {
    let lab = shop("token", "");
    let ((server, url), world) = (serve_page(&lab), lab.namespace(WORLD).unwrap());
    let token = url.strip_prefix("http://127.0.0.1:9147/#token=").unwrap();
    for (request, host, token, expected) in [
        ("GET /api/nodes", "localhost:8000", token, 200),
        ("GET /api/nodes", "localhost", &token[1..], 401),
        ("GET /api/flows", "127.0.0.1", "", 401),
        ("GET /api/nodes", "localhost.example.test", token, 403),
        ("GET /api/flows?port=http", "localhost", token, 400),
        ("POST /api/nodes", "localhost", token, 405),
        ("GET /v1/applied", "localhost", token, 404),
    ] {
        let head = format!("{request} HTTP/1.1\nHost: {host}\nAuthorization: Bearer {token}");
        assert_eq!(http(&world, PORT, &head, "").unwrap().0, expected, "{head}");
    }
    assert!(!http(&world, PORT, "GET / HTTP/1.1\nHost: localhost", "").unwrap().1.contains(token));
    assert_eq!(
        tcp(&world, ([203, 0, 113, 10], PORT).into()).unwrap_err().kind(),
        std::io::ErrorKind::ConnectionRefused
    );
    drop(server);
    lab.finish();
}

#[test(costly)]
fn the_page_shows_an_empty_a_small_and_a_large_cluster() {
    require_browser();
    let mut lab = shop("page", "");
    let ((server, url), page) = (serve_page(&lab), Browser::start(lab.namespace(WORLD).unwrap()));
    page.open("http://127.0.0.1:9147/");
    page.expect("#error", "The token is missing");
    assert!(page.errors().to_string().contains("401"));
    page.open(&url);
    page.expect("#drawing", "No traffic in this period");
    assert_eq!(page.evaluate("location.hash"), "#map");

    set_policies(&lab, ONLY_WEB);
    connect(&lab, WEB, SERVICE.parse().unwrap());
    assert!(is_denied(&lab, JOB, SERVICE.parse().unwrap()));
    finds_pods(&page, &at(&lab, JOB, 0).ip().to_string());
    shows_the_shop(&page);

    restart_with_large_history(&mut lab, "n2", MARKUP, Detail::Least);
    let file = lab.dir().join("map.html");
    super::eventually("the history is loaded", || super::report(&lab, true).edges.len() == 10_002);
    shell(&lab, &format!("weft ui --node n2 --export {}", file.display()));
    lab.stop("n1").unwrap();
    page.click("a[href='#nodes']");
    page.expect("#nodes-view .denied", "its daemon stopped");
    drop(server);
    page.click("a[href='#policies']");
    page.expect("#error", "does not answer");

    page.open("about:blank");
    page.errors();
    page.open(&format!("file://{}", file.display()));
    groups_many_workloads(&page);
    drop(page);
    lab.finish();
}

fn finds_pods(page: &Browser, address_of_job: &str) {
    page.expect("#edges h2", "2 edges");
    for term in [JOB, address_of_job, "app%3Djob"] {
        page.open("http://127.0.0.1:9147/#map?search=nonsense");
        page.expect("#drawing", "Nothing matches");
        page.open(&format!("http://127.0.0.1:9147/#map?search={term}"));
        page.expect("#edges h2", "1 edge");
        page.expect("#edges", "shop/job");
    }

    page.click("#only-denied");
    assert_eq!(page.evaluate("location.hash"), "#map?search=app%3Djob&only-denied=1");

    // A refresh may draw between a change of the address and its event.
    let draw = "document.querySelector('#system').dispatchEvent(new Event('change'))";
    page.evaluate(&format!("location.hash = '#map?search=nonsense', {draw}"));
    page.expect("#drawing", "Nothing matches");

    page.open("http://127.0.0.1:9147/#map?search=");
    page.expect("#edges h2", "2 edges");
}

fn shows_the_shop(page: &Browser) {
    page.expect(".vertex.service", "db");
    page.expect(".vertex.service text.muted", "Service · sql");
    page.expect(".frame", "shop");
    within(PATIENCE, || {
        (page.count(".arc.denied") == 2).then_some(()).ok_or("no denial through the Service")
    });
    // From the last filter, the keyboard reaches the map and its last arrow.
    page.click("#system");
    page.press([TAB, LEFT, ENTER]);
    page.expect("#details", "shop/only-web ingress[0]");
    page.expect("#connections", WEB);
    page.press([ESCAPE]);
    page.click("#edges button");
    page.expect("#details", "no ingress rule of shop/only-web");
    page.click("#connections button");
    page.expect("#answer h2.denied", "drop");
    page.click("[name=from]");
    page.press(['x', ENTER]);
    page.expect("#answer span.denied", "x");
    assert_eq!(page.errors().as_array().unwrap().len(), 1, "only that query has failed");

    page.click("a[href='#nodes']");
    page.expect("#nodes-view", "n1 → n2");
    page.click("a[href='#policies']");
    for verdict in ["allowed", "denied"] {
        page.expect(&format!("#policies-view .{verdict}"), "1 connection on 1 edge");
    }
    let background = || page.evaluate("getComputedStyle(document.body).backgroundColor");
    let light = background();
    page.click("#theme");
    assert_ne!(background(), light);
    assert_eq!(
        page.evaluate(
            "performance.getEntriesByType('resource').filter(it => !it.name.startsWith(origin))"
        ),
        json!([])
    );
    assert_eq!(page.errors(), json!([]));
    page.click("#live");
}

fn groups_many_workloads(page: &Browser) {
    let overlaps = "[...document.querySelectorAll('.vertex')].map(it => it.getBoundingClientRect()).some((a, ix, all) => \
                    all.slice(0, ix).some(b => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom))";
    page.expect("#edges", "10,002 edges");
    assert_eq!((page.count(".vertex.group"), page.evaluate(overlaps)), (21, json!(false)));
    page.click("[data-key='namespace team-0']");
    page.expect(".vertex.workload", MARKUP);
    assert_eq!(page.evaluate(overlaps), false);
    page.click("#search");
    page.press("onerror denied".chars());
    page.expect("#edges h2", "1 edge");
    assert_eq!((page.count("img"), page.errors()), (0, json!([])));
}
