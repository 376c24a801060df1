//! A hanging `nft` blocks neither the probes nor, for long, the daemon.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use super::{assert_no_problems, assert_recovers, cluster, http_status, on_node};
use crate::common::{daemon, eventually, find};

#[test]
fn probes_answer_while_nft_hangs_and_nft_is_killed() {
    let mut lab = cluster("nft-hang", "");
    lab.stop("n1").unwrap();
    let bin = lab.dir().join("nodes/n1/bin");
    let (hang, hanging) = (bin.join("hang"), bin.join("hanging"));
    let script = format!(
        "#!/bin/sh\nif [ -e {} ]; then echo $$ >{}; exec {} 600; fi\nexec {} \"$@\"\n",
        hang.display(),
        hanging.display(),
        find("sleep").unwrap().display(),
        find("nft").unwrap().display()
    );
    fs::write(bin.join("nft"), script).unwrap();
    fs::set_permissions(bin.join("nft"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = lab.command("n1", &lab.dir().join("bin/weftd").to_string_lossy()).unwrap();
    command.arg("--config").arg(lab.dir().join("nodes/n1/weft.toml")).env("PATH", &bin);
    let log = daemon::log(&lab, "n1");
    let weftd =
        command.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    eventually("the daemon is ready", || {
        lab.admin("n1").unwrap().status().is_ok_and(|status| status.ready)
    });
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
    assert!(fs::read_to_string(log).unwrap().contains("killed after 10s"));
    daemon::stop(weftd);
    lab.finish();
}
