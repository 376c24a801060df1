use std::net::IpAddr;

use super::*;
use crate::config::LeaseConfig;
use crate::entries::Key;
use crate::gossip::sim::Network;
use crate::gossip::{Refused, RememberedLease};
use crate::seal::KeyFile;

fn agent(dir: &Path, last: u8, seeds: &[&str]) -> AgentConfig {
    let lease =
        LeaseConfig { claim_confirm_ms: 100, claim_wait_ms: 1000, ..LeaseConfig::default() };
    AgentConfig {
        gossip: GossipConfig::new("agent-test", lease),
        local: LocalNode {
            id: NodeId([last; 16]),
            name: format!("node-{last}"),
            underlay: IpAddr::from([127, 77, 3, last]),
            gossip_port: 7946,
            vxlan_port: 4789,
            underlay_mtu: 1500,
            software: String::new(),
            has_seeds: false,
            memory: PersistedState::default(),
        },
        seeds: seeds.iter().map(|seed| (*seed).to_owned()).collect(),
        state_file: dir.join(format!("{last}/gossip.json")),
        key_file: Some(key_file(dir)),
    }
}

/// The key file of all agents in `dir`.
fn key_file(dir: &Path) -> PathBuf {
    let path = dir.join("keys");
    if !path.exists() {
        KeyFile::new(Network::key(0), "").save(&path).unwrap();
    }
    path
}

async fn until<T>(receiver: &mut watch::Receiver<T>, goal: impl FnMut(&T) -> bool) {
    let reached = tokio::time::timeout(Duration::from_secs(10), receiver.wait_for(goal)).await;
    reached.expect("within ten seconds").expect("the agent runs");
}

#[tokio::test]
async fn agents_join_keep_leases_and_leave() {
    let dir = tempfile::tempdir().unwrap();
    let first = Agent::spawn(agent(dir.path(), 1, &["127.77.3.1"])).await.unwrap();
    let second = Agent::spawn(agent(dir.path(), 2, &["127.77.3.1:7946"])).await.unwrap();
    let both = |map: &Arc<SubnetMap>| {
        map.members.values().filter(|member| member.routes().count() == 1).count() == 2
    };
    until(&mut first.map(), both).await;
    until(&mut second.map(), both).await;
    let lease = second.lease().borrow().held().to_vec();
    assert_eq!(lease.len(), 1);
    let IpAddr::V4(base) = lease[0].network() else { panic!("an IPv4 lease") };
    let address = std::net::Ipv4Addr::from_bits(base.to_bits() + 2);
    let mut pod = crate::pods::tests::pod("web", &address.to_string());
    let local = LocalPod { pod: pod.clone(), age: Duration::ZERO };
    second.set_pods(vec![local.clone()]).unwrap();
    until(&mut first.pods(), |pods| pods.by_name("default", "web").count() == 1).await;
    pod.name.clear();
    let error = second.set_pods(vec![LocalPod { pod, age: Duration::ZERO }]).unwrap_err();
    assert!(error.to_string().starts_with("cannot advertise pod default/:"), "{error}");

    second.leave().await;
    until(&mut first.map(), |map| {
        let member = &map.members[&NodeId([2; 16])];
        member.state == MemberState::Left
    })
    .await;
    until(&mut first.pods(), |pods| pods.is_empty()).await;

    let second = Agent::spawn(agent(dir.path(), 2, &["127.77.3.1"])).await.unwrap();
    let state = second.lease().borrow().clone();
    assert_eq!(state, LeaseState::Returning { prefixes: lease.clone() }, "from the disk");
    until(&mut second.lease(), |state| state.held() == lease).await;
    until(&mut first.map(), both).await;
    second.set_pods(vec![local]).unwrap();
    until(&mut first.pods(), |pods| pods.len() == 1).await;
    first.abort();
    second.abort();
}

#[tokio::test]
async fn write_failure_is_reported_and_gossip_continues() {
    let dir = tempfile::tempdir().unwrap();
    let first = Agent::spawn(agent(dir.path(), 11, &[])).await.unwrap();
    until(&mut first.lease(), |lease| lease.held().len() == 1).await;
    // A file in the directory's place refuses writes to root, too.
    let place = dir.path().join("11");
    fs::rename(&place, dir.path().join("away")).unwrap();
    fs::write(&place, "").unwrap();

    // The first peer triggers a save, which fails.
    let second = Agent::spawn(agent(dir.path(), 12, &["127.77.3.11"])).await.unwrap();
    let file = place.join("gossip.json").display().to_string();
    let reported = |trouble: &Option<String>| {
        trouble.as_ref().is_some_and(|text| text.starts_with(&format!("cannot write {file}")))
    };
    until(&mut first.storage(), reported).await;
    until(&mut second.map(), |map| {
        let first = map.members.get(&NodeId([11; 16]));
        first.is_some_and(|first| first.state.is_active() && first.routes().count() == 1)
    })
    .await;

    fs::remove_file(&place).unwrap();
    until(&mut first.storage(), Option::is_none).await;
    assert!(place.join("gossip.json").exists());
    first.abort();
    second.abort();
}

#[tokio::test]
async fn a_node_without_seeds_or_among_its_seeds_begins_with_an_empty_table() {
    let dir = tempfile::tempdir().unwrap();
    for (last, seeds) in [(95, &[][..]), (96, &["127.77.3.97", "127.77.3.96"])] {
        let sharing = Sharing::default();
        let options = AgentOptions { sharing: Some(sharing.clone()), ..AgentOptions::default() };
        let first = Agent::spawn_with(agent(dir.path(), last, seeds), &options).await.unwrap();

        until(&mut sharing.replica.subscribe(), |replica| replica.is_synced).await;
        first.abort();
    }
}

#[tokio::test]
async fn attributes_are_sent_before_a_handover() {
    let dir = tempfile::tempdir().unwrap();
    let spawn = async |last, seeds: &[&str], sharing: &Sharing| {
        let mut config = agent(dir.path(), last, seeds);
        config.local.software = "weft/9".to_owned();
        let options = AgentOptions { sharing: Some(sharing.clone()), ..AgentOptions::default() };
        Agent::spawn_with(config, &options).await.unwrap()
    };
    let own = Sharing::default();
    let other = Sharing::default();
    let leaving = spawn(91, &[], &own).await;
    let peer = spawn(92, &["127.77.3.91"], &other).await;
    for agent in [&leaving, &peer] {
        until(&mut agent.map(), |map| map.members.len() == 2).await;
    }
    // A pending save would give the next flush time to send.
    leaving.flush().await;

    own.own.send_modify(|own| own.attributes = "last words".to_owned());
    leaving.flush().await;
    leaving.abort();

    let key = Key::Node(NodeId([91; 16]));
    until(&mut other.replica.subscribe(), |replica| {
        replica.entries.get(&key).is_some_and(|entry| entry.value() == Some("last words"))
    })
    .await;
    peer.abort();
}

#[tokio::test]
async fn seed_saves_first_peer_before_leave_or_handover() {
    for (last, hands_over) in [(31, false), (33, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = agent(dir.path(), last, &[]);
        // The periodic save must not hide the fault.
        config.gossip.timing.sync = Duration::from_secs(100_000);
        let seed = Agent::spawn(config.clone()).await.unwrap();
        let address = config.local.underlay.to_string();
        let peer = Agent::spawn(agent(dir.path(), last + 1, &[&address])).await.unwrap();
        let both = |map: &Arc<SubnetMap>| map.reachable(config.local.id).count() == 1;
        until(&mut seed.map(), both).await;
        if hands_over {
            seed.flush().await;
            seed.abort();
        } else {
            seed.leave().await;
        }
        let saved = load(&config.state_file, config.local.id).unwrap();
        assert_eq!(saved.peers, [SocketAddr::from(([127, 77, 3, last + 1], 7946))]);
        peer.abort();
    }
}

#[tokio::test]
async fn key_file_changes_apply_without_restart() {
    let dir = tempfile::tempdir().unwrap();
    let first = Agent::spawn(agent(dir.path(), 21, &[])).await.unwrap();
    let second = Agent::spawn(agent(dir.path(), 22, &["127.77.3.21"])).await.unwrap();
    let path = key_file(dir.path());
    let mut file = KeyFile::load(&path).unwrap();
    let (old, new) = (Network::key(0).id(), Network::key(1).id());
    let all_have = |keys: Vec<crate::seal::KeyId>| {
        move |map: &Arc<SubnetMap>| {
            let mut active = map.members.values().filter(|member| member.state.is_active());
            map.members.len() == 2 && active.all(|member| member.keys == keys)
        }
    };
    until(&mut first.map(), all_have(vec![old])).await;
    file.add(Network::key(1), "").unwrap();
    file.save(&path).unwrap();
    until(&mut first.map(), all_have(vec![old, new])).await;
    file.put_in_use(new);
    file.save(&path).unwrap();
    until(&mut first.map(), all_have(vec![new, old])).await;
    file.remove(old);
    file.save(&path).unwrap();
    until(&mut second.map(), all_have(vec![new])).await;
    let refused = second.counters().refused;
    assert!(refused.is_empty(), "{refused:?}");

    // An invalid file is reported and the loaded keys stay in use.
    fs::write(
        &path, "use 12
",
    )
    .unwrap();
    let reported = |trouble: &Option<String>| {
        trouble.as_ref().is_some_and(|text| text.contains("keys:1: a key is 64"))
    };
    until(&mut first.key_trouble(), reported).await;
    assert_eq!(first.map().borrow().members[&NodeId([22; 16])].keys, [new]);
    file.save(&path).unwrap();
    until(&mut first.key_trouble(), Option::is_none).await;

    // A node without a key is rejected and reported.
    let mut stranger = agent(dir.path(), 23, &["127.77.3.21"]);
    stranger.key_file = None;
    let stranger = Agent::spawn(stranger).await.unwrap();
    let named = async {
        while first.strangers().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), named).await.expect("the peer is reported");
    assert_eq!(first.strangers()[0].reason, Refused::Unsealed);
    assert_eq!(first.map().borrow().members.len(), 2);
    first.abort();
    second.abort();
    stranger.abort();
}

#[tokio::test]
async fn missing_key_file_prevents_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = agent(dir.path(), 24, &[]);
    config.key_file = Some(dir.path().join("none"));
    let error = Agent::spawn(config).await.unwrap_err().to_string();
    assert!(error.contains("none: there is no key file"), "{error}");
}

#[tokio::test]
async fn leave_completes_under_flood() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::spawn(agent(dir.path(), 13, &[])).await.unwrap();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let flood = std::thread::spawn({
        let stop = Arc::clone(&stop);
        move || {
            let socket = std::net::UdpSocket::bind("127.77.3.14:7946").unwrap();
            let mut sent = 0_u64;
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                // Send errors are expected when the receiver is overloaded.
                sent += u64::from(socket.send_to(&[0; 1200], "127.77.3.13:7946").is_ok());
            }
            sent
        }
    });
    // Wait for the flood to arrive.
    let arrived = async {
        while agent.counters().received < 1000 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), arrived).await.expect("the flood arrives");
    let before = Instant::now();
    agent.leave().await;
    let took = before.elapsed();
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(flood.join().unwrap() > 1000);
    assert!(took < Duration::from_secs(2), "{took:?}");
}

#[tokio::test]
async fn hung_agent_is_aborted() {
    let dir = tempfile::tempdir().unwrap();
    let mut agent = Agent::spawn(agent(dir.path(), 15, &[])).await.unwrap();
    agent.task.abort();
    agent.task = tokio::spawn(std::future::pending());
    let (leave, unread) = mpsc::channel(1);
    agent.leave = leave;
    let before = Instant::now();
    agent.leave().await;
    assert!(before.elapsed() < Duration::from_secs(2));
    drop(unread);
}

#[tokio::test]
async fn corrupt_state_and_busy_port_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let config = agent(dir.path(), 9, &[]);
    fs::create_dir_all(config.state_file.parent().unwrap()).unwrap();
    fs::write(&config.state_file, "{\"node_id\": ").unwrap();
    let error = Agent::spawn(config.clone()).await.unwrap_err();
    assert!(matches!(error, Error::CorruptState { .. }), "{error}");
    fs::remove_file(&config.state_file).unwrap();
    let running = Agent::spawn(config.clone()).await.unwrap();
    let error = Agent::spawn(config).await.unwrap_err();
    assert!(error.to_string().contains("127.77.3.9:7946"), "{error}");
    running.abort();
}

#[test]
fn saved_state_loads_only_for_same_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gossip.json");
    let id = NodeId([1; 16]);
    let memory = PersistedState {
        counter: 5,
        clock: 6,
        leases: vec![RememberedLease { prefix: "10.244.7.0/24".parse().unwrap(), epoch: 3 }],
        retained: vec!["10.244.3.0/24".parse().unwrap()],
        peers: vec!["192.0.2.1:7946".parse().unwrap()],
        origin: Some(NodeId([9; 16])),
    };
    save(&path, id, &memory).unwrap();
    assert_eq!(load(&path, id).unwrap(), memory);
    assert_eq!(load(&path, NodeId([2; 16])).unwrap(), PersistedState::default());
}

#[tokio::test]
async fn a_tunnel_that_has_moved_is_not_taken_for_nat() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |last: u8, seeds: &[&str], tunnel: IpAddr| {
        let sites = Arc::new(crate::sites::Sites::new(0));
        let listener = Arc::clone(&sites);
        tokio::spawn(async move { listener.listen((tunnel, 4789).into()).await.unwrap() });

        let file = dir.path().join(format!("sites-{last}.json"));
        let sites_options = SitesOptions::new(Arc::clone(&sites), file, AliasPolicy::Detect);
        let options = AgentOptions { sites: Some(sites_options), ..AgentOptions::default() };
        let agent = Agent::spawn_with(agent(dir.path(), last, seeds), &options).await.unwrap();
        (agent, sites)
    };

    // No gossip answers at this port, so the mesh probes the seed, which reports the new address.
    let moved = IpAddr::from([127, 77, 3, 63]);
    let (_seed, _) = start(61, &[], IpAddr::from([127, 77, 3, 61])).await;
    let (agent, sites) = start(62, &["127.77.3.61:9"], moved).await;
    let reported = async {
        while sites.report().public != Some(moved) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reported).await.expect("the seed answers");

    agent.flush().await;
    let behind_nat = tokio::time::timeout(Duration::ZERO, agent.wait_for_nat()).await;
    assert!(behind_nat.is_err());
    assert!(!dir.path().join("sites-62.json").exists());
}
