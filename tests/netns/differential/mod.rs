//! The same seeded traffic through Weft and through Linux with kube-proxy, compared by what sockets see.
//!
//! The test needs root, `nft` and `kube-proxy`. To run one seed, or consecutive ones for half an hour:
//!
//! ```text
//! cargo test --test netns differential::sockets
//! WEFT_SEED=100 WEFT_SOAK_SECONDS=1800 WEFT_TEST_FAST_PATH=required cargo test --test netns differential::sockets
//! ```

mod exchange;
mod limits;
mod linux;
mod sockets;
mod testbed;

use std::env;
use std::time::{Duration, Instant};

use lab::Family;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use self::exchange::{Action, Ending, Exchange, Frontend, Host, SERVICES, Target};
use self::limits::Comparison;
use self::linux::{KUBE_PROXY, Reference};
use self::sockets::{Event, perform};
use self::testbed::Testbed;
use crate::common::{IP, NFT, require_labs, require_programs, wait_until_healthy, within};

const EXCHANGES_PER_SEED: usize = 250;

/// Exchanges that have differed, and that few seeds draw.
const RARE: [Exchange; 1] = [
    // The TTL expires at a router that lies on the way to both the endpoint and the client.
    Exchange {
        client: Host::World,
        target: Target::Service(SERVICES[5], Frontend::ClusterIp),
        family: Family::V4,
        source_port: 0,
        action: Action::Ttl(4),
        salt: 0,
    },
];

/// How long silence has to last if it is an acceptable result.
const BRIEF: Duration = Duration::from_millis(100);

/// The same if it is not.
const PATIENT: Duration = Duration::from_secs(2);

const STARTUP: Duration = Duration::from_secs(60);

/// Runs one seed, or consecutive ones from `WEFT_SEED` for `WEFT_SOAK_SECONDS`.
#[test]
fn sockets_see_what_they_see_under_kube_proxy() {
    require_labs();
    require_programs(&[IP, NFT, KUBE_PROXY]);
    let number = |name| env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let first_seed = number("WEFT_SEED").unwrap_or(1);
    let length = Duration::from_secs(number("WEFT_SOAK_SECONDS").unwrap_or(0));

    let reference = Reference::start();
    let weft = Testbed::with_weft();
    wait_for_services(&reference.testbed);
    wait_for_services(&weft);
    wait_until_healthy(&weft.lab, STARTUP);

    let started = Instant::now();
    let mut differences = 0;
    let mut history = Vec::new();
    for seed in (first_seed..).take_while(|seed| *seed == first_seed || started.elapsed() < length)
    {
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = (0..EXCHANGES_PER_SEED).map(|_| Exchange::draw(&mut rng));
        for exchange in drawn.chain(RARE) {
            if let Some(difference) = compare(&reference.testbed, &weft, &exchange) {
                println!("seed {seed}: {difference}");
                print_users_of_port(&exchange, &history);
                differences += 1;
            }
            history.push(exchange);
        }
        println!("seed {seed} has ended after {:.0?}", started.elapsed());
    }

    assert_eq!(differences, 0, "fix each difference, or state it in docs/limits.md");
    weft.lab.finish();
}

/// Prints the last exchanges with the same source port, whose flows may still exist.
fn print_users_of_port(exchange: &Exchange, history: &[Exchange]) {
    let shares_port = |earlier: &&Exchange| {
        earlier.client == exchange.client
            && earlier.source_port == exchange.source_port
            && earlier.family == exchange.family
    };
    for earlier in history.iter().rev().filter(shares_port).take(16) {
        println!("  after {earlier:?}");
    }
}

fn wait_for_services(testbed: &Testbed) {
    for node in Host::NODES {
        for family in Family::ALL {
            for service in &SERVICES[..2] {
                let exchange = Exchange {
                    client: Host::World,
                    target: Target::Service(*service, Frontend::NodePort(node)),
                    family,
                    source_port: 0,
                    action: Action::Stream { len: 8, ending: Ending::ClientCloses },
                    salt: 0,
                };
                within(STARTUP, || match perform(testbed, &exchange, &|_| PATIENT)[..] {
                    [.., Event::End] => Ok(()),
                    ref events => Err(format!("{exchange:?}: {events:?}")),
                });
            }
        }
    }
}

/// Describes a difference that the manual does not state. Weft gets only one attempt.
fn compare(reference: &Testbed, testbed: &Testbed, exchange: &Exchange) -> Option<String> {
    let is_acceptable =
        |linux: &[Event], weft: &[Event]| Comparison { exchange, linux, weft }.is_acceptable();

    let mut linux = perform(reference, exchange, &|_| BRIEF);
    let weft = perform(testbed, exchange, &|events| {
        let with_silence = [events, &[Event::Silence]].concat();
        if is_acceptable(&linux, &with_silence) { BRIEF } else { PATIENT }
    });

    // On a busy machine, Linux may only have been slow. The abandoned attempt may still have its port.
    let other_port = if exchange.source_port == 0 { 0 } else { exchange.source_port + 100 };
    let was_silent = linux.contains(&Event::Silence);
    for source_port in [exchange.source_port, other_port] {
        if was_silent && !is_acceptable(&linux, &weft) {
            linux = perform(reference, &Exchange { source_port, ..*exchange }, &|_| PATIENT);
        }
    }
    (!is_acceptable(&linux, &weft))
        .then(|| format!("{exchange:?}\n  Linux: {linux:?}\n  Weft:  {weft:?}"))
}
