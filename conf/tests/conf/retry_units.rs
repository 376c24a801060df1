//! The commands of the units that start podman's containers after a late network.

// Clippy's test exemption covers only `#[test]` functions, not their helpers.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;
use std::process::Command;

/// Stands in for the programs. The node is ready at the third request.
const PROGRAMS: &str = r#"
    sleep() { :; }
    weft() { echo status >>calls; [ "$(wc -l <calls)" -lt 3 ] || echo '{"ready": true}'; }
    systemctl() { echo "$*" >>calls; [ "$1" != is-failed ] || [ "$3" = failed.service ]; }
"#;

/// Runs the script of a `unit` for an `instance`, and returns its calls.
fn calls_of(unit: &str, instance: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("systemd").join(unit);
    let text = fs::read_to_string(path).unwrap();
    let (_, command) = text.split_once("ExecStart=/bin/sh -c '").unwrap();
    let (quoted, _) = command.rsplit_once('\'').unwrap();

    // These are the escapes of systemd.service(5).
    let script = quoted.replace("\\\n", " ").replace("\\'", "'").replace("$$", "$");
    let script = script.replace("/usr/local/bin/", "").replace("exec ", "");

    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{PROGRAMS}{script}"), instance]).current_dir(dir.path());
    assert!(shell.status().unwrap().success());

    fs::read_to_string(dir.path().join("calls")).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn podmans_containers_start_once_the_node_is_ready() {
    let calls = calls_of("weft-podman-retry.service", "");
    assert_eq!(calls, ["status", "status", "status", "start --no-block podman-restart.service"]);
}

#[test]
fn a_quadlet_starts_again_only_if_it_has_failed() {
    let calls = calls_of("weft-podman-retry@.service", "failed.service");
    assert_eq!(calls[..3], ["status"; 3]);
    assert_eq!(calls[4..], ["reset-failed failed.service", "start --no-block failed.service"]);

    let calls = calls_of("weft-podman-retry@.service", "stopped.service");
    assert_eq!(calls[3..], ["is-failed --quiet stopped.service"]);
}
