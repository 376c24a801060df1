//! An `nft` that hangs, or rejects a part of the table.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::{assert_no_problems, assert_recovers, cluster, http_status, on_node, problems};
use crate::common::{TestLab, daemon, eventually, find};

/// Restarts the daemon of `n1` with an `nft` that runs `script`, in which `$nft` is the real one.
fn command_with_nft(lab: &mut TestLab, script: &str) -> Command {
    lab.stop("n1").unwrap();
    let bin = lab.dir().join("nodes/n1/bin");
    let real = find("nft").unwrap();
    fs::write(bin.join("nft"), format!("#!/bin/sh\nnft={}\n{script}\n", real.display())).unwrap();
    fs::set_permissions(bin.join("nft"), fs::Permissions::from_mode(0o755)).unwrap();

    let mut command = lab.command("n1", &lab.dir().join("bin/weftd").to_string_lossy()).unwrap();
    command.arg("--config").arg(lab.dir().join("nodes/n1/weft.toml")).env("PATH", &bin);
    let log = fs::File::create(daemon::log(lab, "n1")).unwrap();
    command.stdout(Stdio::null()).stderr(log);
    command
}

fn restart_with_nft(lab: &mut TestLab, script: &str) -> Child {
    let weftd = command_with_nft(lab, script).spawn().unwrap();
    daemon::wait_until_ready(lab, "n1");
    weftd
}

/// The messages are those of sd_notify(3).
#[test]
fn a_slow_start_asks_systemd_for_more_time() {
    let mut lab = cluster("slow-start", "");
    let path = lab.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let receive = |expected: &str| {
        let mut message = [0; 256];
        while !message.starts_with(expected.as_bytes()) {
            assert_ne!(systemd.recv(&mut message).expect(expected), 0);
        }
    };

    let done = lab.dir().join("done");
    let script = format!("until [ -e {} ]; do :; done\nexec $nft \"$@\"", done.display());
    let weftd = command_with_nft(&mut lab, &script).env("NOTIFY_SOCKET", &path).spawn().unwrap();
    receive("STATUS=");
    receive("EXTEND_TIMEOUT_USEC=60000000");

    fs::write(&done, "").unwrap();
    receive("READY=1");
    daemon::stop(weftd);
    lab.finish();
}

#[test]
fn the_status_names_an_old_nft_that_refuses_rules() {
    let mut lab = cluster("nft-0-9", "");
    let script = format!(
        "[ \"$1\" != --version ] || {{ echo 'nftables v0.9.8 (E.D.S.)'; exit; }}\n\
         rules=$({cat})\n\
         case $rules in *udp_to_other*) exit 1;; esac\n\
         printf '%s\\n' \"$rules\" | $nft \"$@\"",
        cat = find("cat").unwrap().display()
    );
    let weftd = restart_with_nft(&mut lab, &script);

    eventually("the status names it", || problems(&lab).contains("nft 0.9.8 is too old"));
    daemon::stop(weftd);
    lab.finish();
}

#[test(costly)]
fn probes_answer_while_nft_hangs_and_nft_is_killed() {
    let mut lab = cluster("nft-hang", "");
    let hang = lab.dir().join("hang");
    let hanging = lab.dir().join("hanging");
    let script = format!(
        "if [ -e {} ]; then echo $$ >{}; exec {} 600; fi\nexec $nft \"$@\"",
        hang.display(),
        hanging.display(),
        find("sleep").unwrap().display(),
    );
    let weftd = restart_with_nft(&mut lab, &script);
    eventually("the probe is ready", || http_status(&lab, "/readyz") == 200);

    fs::write(&hang, "").unwrap();
    on_node(&lab, "nft flush ruleset");
    let pid = || fs::read_to_string(&hanging).ok()?.trim().parse::<u32>().ok();
    eventually("nft hangs", || pid().is_some());
    let process = format!("/proc/{}", pid().unwrap());
    for path in ["/healthz", "/readyz", "/metrics"] {
        assert!(http_status(&lab, path) == 200, "{path}");
    }
    assert!(fs::exists(&process).unwrap(), "the answers came while nft was still running");

    fs::remove_file(&hang).unwrap();
    eventually("nft is killed", || !fs::exists(&process).unwrap());
    assert_recovers(&lab, "nft works again");
    assert_no_problems(&lab);
    assert!(fs::read_to_string(daemon::log(&lab, "n1")).unwrap().contains("because it hangs"));
    daemon::stop(weftd);
    lab.finish();
}
