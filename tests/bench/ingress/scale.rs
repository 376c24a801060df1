//! Changes under load, and the cost of many routes.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::{Api, HOST, apply, certificate, quantile, route, wait_for, weft, wrk};

/// Each round changes a route, the endpoints, any weights and the certificate.
const ROUNDS: usize = 334;

pub(super) fn run(dir: &Path) {
    for api in Api::ALL {
        println!("{api:?}");
        changes_under_load(dir, api);
        many_routes(dir, api);
    }
}

fn changes_under_load(dir: &Path, api: Api) {
    let proxy = weft(dir, api);
    let loads = [("http", api.port()), ("https", api.port() + 1)]
        .map(|(scheme, port)| wrk(16, 3600, scheme, port).stdout(Stdio::piped()).spawn().unwrap());
    for round in 0..ROUNDS {
        let mut main = route(api, "main", &[[HOST, "192.0.2.2", "192.0.2.3"][round % 3]]);
        if api == Api::HttpRoute {
            let backend = |weight| json!({"name": "main", "port": 80, "weight": weight});
            main[0]["spec"]["rules"][0]["backendRefs"] =
                json!([backend(round % 5), backend(4 - round % 5)]);
        }
        apply((dir, api), "main", &main);
        apply((dir, api), "tls", &[certificate(dir)]);
        apply((dir, api), "changing", &route(api, &format!("changing-{round}"), &[HOST]));
        wait_for(api.port(), &format!("changing-{round}.test"));
        if round % 100 == 50 {
            proxy.signal(Signal::HUP);
        }
    }
    for load in loads {
        lab::ProcessId::of(load.id()).unwrap().signal(Signal::INT).unwrap();
        let report = String::from_utf8(load.wait_with_output().unwrap().stdout).unwrap();
        let line = |part| report.lines().find(|line| line.contains(part)).map(str::trim);
        let failed = line("errors").or_else(|| line("Non-2xx")).unwrap_or("none failed");
        println!(
            "{} changes and 3 upgrades: {}; {failed}",
            3 * ROUNDS,
            line("requests in").unwrap()
        );
    }
}

fn many_routes(dir: &Path, api: Api) {
    let count: usize =
        std::env::var("WEFT_BENCH_ROUTES").map_or(5000, |text| text.parse().unwrap());
    (0..count).for_each(|ix| {
        apply((dir, api), &format!("r{ix}"), &route(api, &format!("r{ix}"), &[HOST]));
    });
    // Files that changed within two seconds are read again by every scan.
    std::thread::sleep(Duration::from_secs(3));
    let proxy = weft(dir, api);
    let add = |ix, renews: bool| {
        let secret = certificate(dir);
        // Keep the previous change's work out of this measurement.
        std::thread::sleep(Duration::from_millis(100));
        let started = Instant::now();
        if renews {
            apply((dir, api), "tls", &[secret]);
        }
        apply((dir, api), &format!("new{ix}"), &route(api, &format!("new{ix}"), &[HOST]));
        wait_for(api.port(), &format!("new{ix}.test"));
        started.elapsed().as_secs_f64() * 1e3
    };
    let [delay, renewal] = [(0..21, false), (21..42, true)]
        .map(|(all, renews)| quantile(&mut Vec::from_iter(all.map(|ix| add(ix, renews))), 50));
    let pss_kb = |process: &Path| -> u64 {
        let text = fs::read_to_string(process.join("smaps_rollup")).unwrap();
        text.split_once("Pss:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let memory: Vec<u64> = proxy.processes().iter().map(|process| pss_kb(process) / 1024).collect();
    println!(
        "{count} routes: a new one serves after {delay:.0} ms, or {renewal:.0} ms with a new certificate; \
         PSS of proxy and supervisor {memory:?} MB"
    );
}
