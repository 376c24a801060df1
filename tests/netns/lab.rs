//! The lab's own network, and the evidence that a failed test keeps of its lab.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use lab::probe::{self, Amount, EchoServer, Ping, Transfer};
use lab::{Family, Interrupt, Lab, LabConfig, Labs, Plan, Wait, socket};

use crate::common::{NFT, TestLab, require_labs, require_programs};

#[test]
fn lab_links_partition_heal_and_clean_up() {
    require_labs();
    let base = std::env::temp_dir().join(format!("weft-cluster-{}", std::process::id()));
    let labs = Labs::under(&base);
    let config = LabConfig::new("links");
    let mut lab = Lab::create(&labs, config, Interrupt::default(), None).unwrap();
    assert_eq!(lab.add_idle_node().unwrap(), "n1");
    assert_eq!(lab.add_idle_node().unwrap(), "n2");
    let (n1, n2) = (lab.namespace("n1").unwrap(), lab.namespace("n2").unwrap());
    for family in Family::ALL {
        let target = Plan::node(family, 2).ip();
        assert!(Ping::new(target).run(&n1).unwrap().is_ok(), "{target}");
        let world = Plan::world(family).ip();
        assert!(Ping::new(world).run(&n1).unwrap().is_ok(), "{world}");

        let server = EchoServer::start(&n2, target).unwrap();
        let address = SocketAddr::new(target, server.port());
        let own = Plan::node(family, 1).ip();
        let seen = probe::tcp_seen_as(&n1, address).unwrap();
        assert!(seen.seen.ip() == own && !seen.is_rewritten(), "{seen:?}");
        assert!(!probe::udp_seen_as(&n1, address, 8192).unwrap().is_rewritten());

        let transfer = Transfer { amount: Amount::Bytes(10_000_000), verify: true };
        assert_eq!(transfer.run(&n1, &n2, target).unwrap().bytes, 10_000_000);
    }

    let target = Plan::node(Family::V4, 2).ip();
    let patience = Duration::from_millis(100);
    let ping = Ping { count: 1, patience, ..Ping::new(target) };
    lab.cut("n2").unwrap();
    assert_eq!(ping.run(&n1).unwrap().received, 0);
    lab.heal("n2").unwrap();
    let healed =
        || Ok(if ping.run(&n1)?.is_ok() { Wait::Done(()) } else { Wait::NotYet("cut".into()) });
    Interrupt::default().wait_for(Duration::from_secs(10), healed).unwrap();

    lab.set_mtu("n1", 1400).unwrap();
    let full = Ping { payload_len: 1472, dont_fragment: true, ..ping };
    let refused = full.run(&n1).unwrap();
    assert!(refused.received == 0 && refused.error.is_some(), "{refused:?}");
    let fits = Ping { payload_len: 1372, ..full };
    assert!(fits.run(&n1).unwrap().is_ok());

    let mut orphan = lab.command("n2", "cat").unwrap();
    let mut orphan = orphan.stdin(std::process::Stdio::piped()).spawn().unwrap();
    assert!(lab.namespace("n3").unwrap_err().to_string().contains("underlay, world, n1, n2"));
    lab.down().unwrap();
    assert!(!orphan.wait().unwrap().success());
    assert!(labs.names().unwrap().is_empty());
    assert!(!base.exists(), "the lab directory was not removed");
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(&*base.to_string_lossy()), "{mounts}");
}

#[test]
fn a_daemon_that_waits_for_a_request_to_end_is_not_killed() {
    require_labs();
    let mut lab = TestLab::up(LabConfig { nodes: 1, pods_per_node: 0, ..LabConfig::new("linger") });

    // The interim response shows that the daemon waits for the body (RFC 9110, section 10.1.1).
    let mut client = UnixStream::connect(socket(lab.dir(), "n1")).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let head = "POST /v1/applied HTTP/1.1\r\nHost: weft\r\nContent-Type: application/json\r\n\
                Content-Length: 2\r\nExpect: 100-continue\r\n\r\n";
    client.write_all(head.as_bytes()).unwrap();
    let mut status = String::new();
    BufReader::new(&client).read_line(&mut status).unwrap();
    assert_eq!(status, "HTTP/1.1 100 Continue\r\n");

    lab.stop("n1").unwrap();
    let log = fs::read_to_string(lab.log_path("n1")).unwrap();
    assert!(log.contains("keeps its connection open"), "{log}");
    lab.finish();
}

#[test]
fn a_panic_keeps_the_evidence_of_a_lab() {
    require_labs();
    require_programs(&[NFT]);
    let failed = std::panic::catch_unwind(|| {
        let mut lab =
            TestLab::up(LabConfig { nodes: 2, pods_per_node: 0, ..LabConfig::new("lost") });
        lab.kill("n2").unwrap();
        let sender = lab.namespace("n1").unwrap().run(|| UdpSocket::bind("0.0.0.0:0"));
        sender
            .unwrap()
            .unwrap()
            .send_to(b"last words", (Plan::node(Family::V4, 2).ip(), 9))
            .unwrap();
        panic!("deliberately");
    });
    assert_eq!(failed.unwrap_err().downcast_ref(), Some(&"deliberately"));

    let dir = harness::evidence_dir().unwrap().join("lost");
    for (file, part) in [
        ("nodes/n1/report/status.json", "\"ready\": true"),
        ("nodes/n1/report/counters.json", "dropped"),
        ("nodes/n2/report/host/nftables.txt", "table inet weft"),
        ("nodes/n2/weft.toml", "name = \"n2\""),
        ("nodes/n2/weftd.log", "weftd started"),
        ("underlay.pcap", "last words"),
    ] {
        let bytes = fs::read(dir.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        assert!(String::from_utf8_lossy(&bytes).contains(part), "{file} lacks {part}");
    }
}
