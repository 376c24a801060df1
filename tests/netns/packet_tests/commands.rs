//! The lab's commands, as scripts and ordinary users run them.

use std::fs;

use crate::common::manual::follow;
use crate::common::{Missing, NFT, PING, require_labs, require_programs, skip};

/// Runs a script beside a `lab.toml`, with `until_true COMMAND...` for polling.
fn run(lab_file: &str, script: &str) -> String {
    require_labs();
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    fs::write(dir.path().join("lab.toml"), lab_file).unwrap();

    let script = format!(
        "trap 'weft lab down --all' EXIT
        until_true() {{ for _ in $(seq 600); do \"$@\" && return; sleep 0.1; done; false; }}
        {script}"
    );
    follow(&script, dir.path(), &dir.path().join("labs"))
}

#[test]
fn a_failed_run_keeps_its_evidence_and_says_where() {
    let output = run(
        "nodes = 1\npods.a = { node = 'n1', command = 'echo reason-$((6 * 7)); sleep 600' }\n\
         pods.b.node = 'n1'",
        "weft lab run -f lab.toml --artifacts kept -- weft explain --node n1 --from lab/a --to lab/b --port 80
        test ! -e kept
        weft lab run -f lab.toml --artifacts kept -- false || cat kept/a.log
        test -s kept/n1.log -a -s kept/n1.status.json -a -s kept/packets.pcapng",
    );
    assert!(output.contains("\nreason-42\n") && output.contains("/kept\""), "{output}");
}

#[test]
fn a_signal_reaches_a_command_exactly_once() {
    require_programs(&[("setsid", "util-linux")]);
    let output = run(
        "nodes = 1\npods.a.node = 'n1'",
        r#"echo 'trap "echo term >>signals" TERM; echo $$ >pid; until [ -e end ]; do sleep 0.1; done' >command
        ended() { ! grep -qs '^State:.[RSD]' "/proc/$(cat pid)/status"; }
        signal() {
            rm -f pid end; setsid weft lab "$@" -- sh command &
            until_true test -s pid; kill -TERM -- -$!
            until_true test -s signals; sleep 0.5; touch end; wait $!
            echo "got $(wc -l <signals)"; rm signals
        }
        signal run -f lab.toml
        weft lab up -f lab.toml
        signal exec -o json a

        rm pid end; weft lab exec -o json a -- sh command &
        until_true test -s pid; kill -KILL $!; until_true ended"#,
    );
    assert_eq!(output.lines().filter(|line| *line == "got 1").count(), 2, "{output}");
}

#[test]
fn errors_are_json_too_and_name_the_setting() {
    let output = run(
        "nodes = 1\nconfig = 'log.level = \"debug\" # as in production'\n",
        "weft lab validate lab.toml
        echo 'pods.a.node = \"n2\"' >>lab.toml
        if weft lab validate -o json lab.toml; then false; fi",
    );
    let error = r#"{"error":"lab.toml:3: node: expected n1 to n1\n    pods.a.node = \"n2\""}"#;
    assert!(output.contains(error), "{output}");
}

#[test]
fn a_policy_outside_the_pods_namespace_is_pointed_out() {
    let output = run(
        "nodes = 1\nmanifests = ['policies.yaml']\npods.a.node = 'n1'\n",
        "for metadata in '{name: stray}' '{name: placed, namespace: lab}'; do
            echo \"--- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: $metadata, spec: {podSelector: {}}}\"
        done >policies.yaml
        weft lab validate lab.toml 2>&1",
    );

    assert!(output.contains("the NetworkPolicy default/stray selects no pod"), "{output}");
    assert!(!output.contains("lab/placed"), "{output}");
}

#[test]
fn heal_ends_every_kind_of_isolation_of_links_and_sites() {
    require_programs(&[NFT, PING]);
    let output = run(
        "nodes = 2\nfaults = 'links'\nconfig = 'encryption.mode = \"require\"'\nsites.home.nodes = ['n2']",
        "weft lab up -f lab.toml
        reaches() { weft lab exec n2 -- ping -c1 -W1 192.168.77.1; }
        for pair in 'partition home:heal n1' 'cut n1:heal' 'impair n1 home --cut:heal n1'; do
            weft lab ${pair%:*}
            if reaches; then false; fi
            weft lab ${pair#*:}
            until_true reaches
        done",
    );
    assert!(output.contains("ended all cuts"), "{output}");
}

#[test]
fn an_ordinary_users_lab_is_complete_and_ends_with_its_directory() {
    require_programs(&[NFT, PING, ("setpriv", "util-linux"), ("pgrep", "procps")]);
    if !fs::read_to_string("/proc/self/uid_map").unwrap().contains("4294967295") {
        skip(Missing::Privilege, "changing to another user needs root");
    }

    // The user's `PATH` lacks `nft`.
    let output = run(
        "nodes = 1\npods.a.node = 'n1'\npods.b.node = 'n1'",
        r#"mkdir bin; cp "$(command -v weft)" bin; chown -R 4243 .
        ln -s "$(dirname "$(command -v nft)")" sbin
        echo 'weft lab up -f lab.toml
            weft lab exec a -- ping -c1 -w20 -4 world
            weft lab exec a -- weft lab show
            weft check --node n1 | cat
            rm -r labs' >script
        unshare --mount sh -ec 'mount -t tmpfs tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200
            PATH=$PWD/bin:$(dirname "$(command -v ping)"):$(dirname "$(command -v rm)") \
                "$(command -v setpriv)" --reuid 4243 --regid 4243 --clear-groups /bin/sh -ex script'
        none() { ! pgrep -u 4243 -r R,S,D; }
        until_true none"#,
    );
    assert!(output.contains("✓ nodes") && output.contains("✓ DNS"), "{output}");
}
