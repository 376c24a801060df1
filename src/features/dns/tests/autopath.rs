//! Tests that autopath saves time and never changes the result of a lookup.

use std::hash::{DefaultHasher, Hash, Hasher};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Libc {
    Glibc,
    Musl,
}

/// A pod's stub resolver.
#[derive(Debug)]
struct Stub {
    libc: Libc,
    search: Vec<&'static str>,
    ndots: usize,
}

impl Stub {
    /// Returns the names that a lookup tries, in order.
    fn candidates(&self, host: &str) -> Vec<String> {
        if host.ends_with('.') {
            return vec![host.to_owned()];
        }
        let bare = vec![format!("{host}.")];
        let searched = self.search.iter().map(|domain| format!("{host}.{domain}.")).collect();
        match (host.matches('.').count() >= self.ndots, self.libc) {
            (false, _) => [searched, bare].concat(),
            (true, Libc::Glibc) => [bare, searched].concat(),
            (true, Libc::Musl) => bare,
        }
    }

    /// Returns the addresses of `host`, or the response code that ended the search. glibc continues
    /// after NODATA and SERVFAIL; musl continues only after NXDOMAIN.
    async fn look_up(
        &self,
        resolver: &Arc<Resolver>,
        host: &str,
    ) -> Result<Vec<IpAddr>, ResponseCode> {
        let mut error = ResponseCode::NXDomain;
        for candidate in self.candidates(host) {
            let (answer, _) = resolver.answer(&ask(&candidate), CLIENT).await;
            let found: Vec<_> =
                answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
            if !found.is_empty() {
                return Ok(found);
            }
            if answer.rcode != ResponseCode::NXDomain {
                error = answer.rcode;
                if self.libc == Libc::Musl {
                    break;
                }
            }
        }
        Err(error)
    }
}

/// Gives each name a fixed, arbitrary result.
fn arbitrary(name: &str) -> Result<Vec<[u8; 4]>, ResponseCode> {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    let [kind, high, low, ..] = hasher.finish().to_le_bytes();
    match kind % 8 {
        0 | 1 => Ok(vec![[198, 18, high, low]]),
        2 => Ok(Vec::new()),
        3 => Err(ResponseCode::ServFail),
        _ => Err(ResponseCode::NXDomain),
    }
}

#[tokio::test]
async fn lookups_give_the_same_result_with_and_without_autopath() {
    const CLUSTER: [&str; 3] = ["default.svc.cluster.local", "svc.cluster.local", "cluster.local"];
    let server = Fake::start(arbitrary).await;
    let (mut prefetched, mut resolved) = (0, 0);
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let node = &["a.example", "b.example"][..rng.random_range(0..=2)];
        let custom = &["c.example", "d.example"][..rng.random_range(0..=2)];
        let mut search = [&CLUSTER[..], node, custom].concat();
        // `dnsPolicy: None` allows any list.
        if rng.random_bool(0.3) {
            search[1..].shuffle(&mut rng);
            search.truncate(rng.random_range(1..=search.len()));
        }
        let libc = *[Libc::Glibc, Libc::Musl].choose(&mut rng).unwrap();
        let stub = Stub { libc, search, ndots: *[1, 2, 5, 5].choose(&mut rng).unwrap() };
        let [on, off] = [true, false].map(resolver_with);
        for resolver in [&on, &off] {
            let search = node.iter().map(|domain| name(&format!("{domain}."))).collect();
            resolver.set_upstreams(vec![(Name::root(), vec![server.at])], search);
        }
        for host in [
            format!("h{seed}"),
            format!("h{seed}.example.org"),
            format!("h{seed}.default.svc.cluster.local."),
            "docs.default".to_owned(),
            "default".to_owned(),
            "10-244-1-9.default.pod".to_owned(),
        ] {
            let expected = stub.look_up(&off, &host).await;
            assert_eq!(stub.look_up(&on, &host).await, expected, "seed {seed}: {host} {stub:?}");
            resolved += usize::from(expected.is_ok());
        }
        prefetched += on.stats().autopath.load(Ordering::Relaxed);
    }
    assert!(prefetched > 100 && resolved > 100, "{prefetched} prefetched, {resolved} resolved");
}

#[tokio::test]
async fn autopath_prefetches_external_candidates() {
    let server = Fake::start(example_org).await;
    let resolver = resolver();
    resolver.set_upstreams(vec![(Name::root(), vec![server.at])], vec![name("corp.example.")]);
    let first = "www.example.org.default.svc.cluster.local.";
    // Neither a client that is not a pod nor a name in the cluster causes upstream queries.
    assert_eq!(shown(&resolver, first, IpAddr::from([192, 0, 2, 99])).await, "NXDOMAIN");
    assert_eq!(
        shown(&resolver, "docs.default.default.svc.cluster.local.", CLIENT).await,
        "NXDOMAIN"
    );
    assert_eq!(resolver.stats().autopath.load(Ordering::Relaxed), 0);
    assert_eq!(shown(&resolver, first, CLIENT).await, "NXDOMAIN");
    let deadline = Instant::now() + Duration::from_secs(30);
    while resolver.cached() < 2 {
        assert!(Instant::now() < deadline, "nothing was prefetched");
        tokio::task::yield_now().await;
    }
    for next in ["www.example.org.corp.example.", "www.example.org."] {
        assert!(resolver.answer_now(&ask(next), CLIENT).is_some(), "{next}");
    }
}
