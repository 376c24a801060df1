//! Checks that the image from `conf/kubernetes/Containerfile` contains everything its containers
//! need. The image reuses the binary of this build.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use api::ProblemTopic;
use lab::Admin;
use lab::{LabConfig, Namespace, WORLD};
use serde_json::Value;

use crate::apiserver::{ApiServer, Store};
use crate::certificates::Authority;
use crate::common::service::{serve, slice, tcp};
use crate::common::{TestLab, eventually, is_expected, require_labs, require_programs};
use crate::group::Group;
use crate::role::documents;

const PORT: u16 = 8080;

const SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, ports: [{name: http, port: 80, nodePort: 30080}]}
---
";

/// Returns the Containerfile's `PATH=...`. The test's own `PATH` does not exist in the image.
fn path_variable() -> String {
    let recipe = fs::read_to_string("conf/kubernetes/Containerfile").unwrap();
    let path = recipe.lines().find_map(|line| line.strip_prefix("ENV PATH=")).unwrap();
    format!("PATH={path}")
}

struct Image<'p>(&'p Path);

impl Image<'_> {
    /// Runs a command chrooted into the image, with the Containerfile's `PATH`.
    fn run(&self, words: &[&str], environment: &[(&str, &str)]) -> Output {
        // Provide /dev, as a container runtime does.
        let script = "mount --rbind /dev \"$0/dev\" && exec chroot \"$0\" /bin/env -i \"$@\"";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(self.0).arg(path_variable());
        command.args(environment.iter().map(|(name, value)| format!("{name}={value}")));
        command.args(words).output().unwrap()
    }

    #[track_caller]
    fn says(&self, words: &[&str], environment: &[(&str, &str)]) -> String {
        let output = self.run(words, environment);
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn image_is_self_contained() {
    let programs = [
        ("nft", "nftables"),
        ("xtables-nft-multi", "iptables"),
        ("busybox", "busybox-static"),
        ("openssl", "openssl"),
        ("readelf", "binutils"),
        ("ip", "iproute2"),
    ];
    require_labs();
    require_programs(&programs);
    let place = tempfile::tempdir().unwrap();
    let made = Command::new("conf/kubernetes/image-root")
        .args([Path::new(env!("CARGO_BIN_EXE_weft")), place.path()])
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    let image = Image(place.path());
    programs_answer(&image);
    daemon_starts_as_documented(&image);
    auxiliary_containers_find_their_tools(&image);
    removal_leaves_nothing(&image);
    daemon_serves_from_image(&image);
}

/// `tests/vm/image-nft` checks that `nft` against older and newer ones.
#[test]
fn image_has_the_nft_that_works_with_any_of_the_host() {
    let recipe = fs::read_to_string("conf/kubernetes/Containerfile").unwrap();
    assert!(
        recipe.contains("\nRUN conf/packaging/build-nft \"$TARGETARCH\" /system\n"),
        "{recipe}"
    );
    assert!(!recipe.contains("nftables"), "a packaged nft may replace it: {recipe}");
}

fn programs_answer(image: &Image<'_>) {
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(image.says(&["weft", "--version"], &[]).trim(), format!("weft {version}"));
    assert!(image.says(&["weftd", "--version"], &[]).contains(version));
    let answer = image.says(&["weft-cni"], &[("CNI_COMMAND", "VERSION")]);
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert!(answer["supportedVersions"].as_array().unwrap().contains(&"1.1.0".into()), "{answer}");
    assert!(image.says(&["nft", "--version"], &[]).starts_with("nftables"));
    // Files for libc name resolution and the TLS trust store.
    for file in ["etc/nsswitch.conf", "etc/ssl/certs/ca-certificates.crt"] {
        assert!(fs::metadata(image.0.join(file)).unwrap().len() > 0, "{file}");
    }
    // containerd uses /var/run/netns; other runtimes use /run/netns.
    assert_eq!(fs::read_link(image.0.join("var/run")).unwrap(), Path::new("../run"));
}

fn shipped(kind: &str) -> Value {
    let mut all = documents(&fs::read_to_string("conf/kubernetes/weft.yaml").unwrap()).into_iter();
    all.find(|object| object["kind"] == kind).unwrap()
}

/// Mock `kubectl` for key management: runs commands in the container and updates the daemon's
/// Secret.
const KUBECTL: &str = r#"#!/bin/sh
case $* in
    *" create secret generic weft-keys --from-file=keys "*) cat keys ;;
    "apply -f -") cat >"$IMAGE/etc/weft-keys/keys" && chmod 400 "$IMAGE/etc/weft-keys/keys" ;;
    *)
        until [ "$1" = -- ]; do shift; done
        shift
        exec chroot "$IMAGE" /bin/env "$IMAGE_PATH" "$@" ;;
esac
"#;

/// Uses the shipped configuration, the cluster-generated key and a second key created as
/// documented.
fn daemon_starts_as_documented(image: &Image<'_>) {
    let write = |path: &str, text: &str| {
        let path = image.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
    };
    write("etc/weft/weft.toml", shipped("ConfigMap")["data"]["weft.toml"].as_str().unwrap());
    let account = "run/secrets/kubernetes.io/serviceaccount";
    let authority = Authority::new("cluster");
    write(&format!("{account}/ca.crt"), &authority.pem());
    write(&format!("{account}/token"), "token");
    write(&format!("{account}/namespace"), "kube-system");
    let tools = tempfile::tempdir().unwrap();
    let kubectl = tools.path().join("kubectl");
    fs::write(&kubectl, KUBECTL).unwrap();
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", tools.path().display(), std::env::var("PATH").unwrap());
    let token = format!("eyJhbGciOiJSUzI1NiJ9.e30.{}", "x".repeat(342));
    write("etc/weft-keys/token", &token);
    fs::set_permissions(image.0.join("etc/weft-keys/token"), fs::Permissions::from_mode(0o400))
        .unwrap();
    let keys = || {
        let check = ["weftd", "--check", "--config", "/etc/weft/weft.toml", "--node-name", "n1"];
        let checked = image.run(&check, &[]);
        let told = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && !told.contains("warning"), "{told}");
        let list = image.run(&["weft", "key", "list", "--secret"], &[]);
        String::from_utf8(list.stdout).unwrap().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let first = keys();
    assert!(first.len() == 1 && first[0].starts_with("use "), "{first:?}");
    daemon_uses_service_account(image, &authority);

    let page = fs::read_to_string("docs/kubernetes.md").unwrap();
    let (_, section) = page.split_once("\n## Rotate the key\n").unwrap();
    let block = section.split("```").nth(1).unwrap();
    let commands: Vec<_> = block.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let mut shell = Command::new("sh");
    shell.args(["-ec", &commands.join("\n")]).env("PATH", &path).env("IMAGE", image.0);
    shell.env("IMAGE_PATH", path_variable());
    assert!(shell.current_dir(tools.path()).status().unwrap().success(), "{commands:?}");
    let both = keys();
    assert!(both.len() == 2 && both[0] == first[0] && both[1].starts_with("accept "), "{both:?}");
}

/// Without a network, the daemon waits, syncs once the API server is available, and stops on
/// request.
fn daemon_uses_service_account(image: &Image<'_>, authority: &Authority) {
    let script = "ip link set lo up && ip address add 10.96.0.1/32 dev lo &&\n\
         for place in dev proc; do mount --rbind \"/$place\" \"$0/$place\" || exit 1; done &&\n\
         exec chroot \"$0\" /bin/env \"$1\" KUBERNETES_SERVICE_HOST=10.96.0.1 KUBERNETES_SERVICE_PORT=443 \
         /usr/local/bin/weftd --config /etc/weft/weft.toml --node-name n1";
    let log = image.0.join("log");
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-c", script]).arg(image.0).arg(path_variable());
    let mut daemon = Group::start_logging(&mut command, fs::File::create(&log).unwrap());
    let admin = Admin::new(image.0.join("run/weft/weftd.sock"));
    eventually("the daemon responds", || {
        assert!(daemon.runs(), "{}", fs::read_to_string(&log).unwrap());
        admin.status().is_ok()
    });
    let problems = admin.status().unwrap().problems;
    assert!(problems.iter().all(|problem| problem.topic != ProblemTopic::Keys), "{problems:?}");
    let store = Store::new(1);
    store.set_tokens(&["token"]);
    let namespace = Namespace::at(format!("/proc/{}/ns/net", daemon.id().as_raw_nonzero()));
    let listener = namespace.run(|| TcpListener::bind("10.96.0.1:443")).unwrap().unwrap();
    let _server = ApiServer::serve_tls(store, listener, authority.server(&["10.96.0.1"])).unwrap();
    eventually("the daemon has synced", || {
        admin.status().unwrap().api_server.is_some_and(|server| server.synced)
    });
    assert!(daemon.stop().success(), "{}", fs::read_to_string(&log).unwrap());
}

/// The auxiliary containers run short shell scripts.
fn auxiliary_containers_find_their_tools(image: &Image<'_>) {
    let set = shipped("DaemonSet");
    let pod = &set["spec"]["template"]["spec"];
    let words = |command: &Value| -> Vec<String> {
        let words = command.as_array().unwrap().iter();
        words.map(|word| word.as_str().unwrap().to_owned()).collect()
    };
    for volume in ["host/bin", "host/net.d", "run/weft-pod"] {
        fs::create_dir_all(image.0.join(volume)).unwrap();
    }
    let run = |words: &[String]| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        image.run(&words, &[])
    };
    fs::write(image.0.join("run/weft-pod/health"), "standby\n").unwrap();
    fs::write(image.0.join("run/weft-pod/alive"), "").unwrap();
    for probe in ["readinessProbe", "livenessProbe"] {
        let passed = run(&words(&pod["containers"][0][probe]["exec"]["command"]));
        assert!(passed.status.success() && passed.stderr.is_empty(), "{probe}: {passed:?}");
    }
    let beside = &pod["containers"][1];
    let probe = words(&beside["readinessProbe"]["exec"]["command"]);
    assert!(!run(&probe).status.success(), "there is no configuration yet");
    fs::write(image.0.join("run/weft-pod/health"), "ready\n").unwrap();
    // The script exits when its work is done.
    let stand_in = "sleep() { :; }\nwait() { exit; }\n";
    let mut script = words(&beside["command"]);
    let text = script.last_mut().unwrap();
    *text = format!("{stand_in}{text}");
    let ended = run(&script);
    assert!(ended.status.success() && ended.stderr.is_empty(), "{ended:?}");
    assert!(run(&probe).status.success());
    let plugin = image.0.join("host/bin/weft-cni");
    let kind = fs::symlink_metadata(&plugin).unwrap();
    assert!(kind.is_file() && kind.permissions().mode() & 0o111 == 0o111, "{kind:?}");
    assert_eq!(fs::read_dir(image.0.join("host/bin")).unwrap().count(), 1, "nothing else is left");
}

/// The uninstaller removes everything that the daemon and auxiliary containers created, except
/// mount points such as a dedicated state disk.
fn removal_leaves_nothing(image: &Image<'_>) {
    let text = fs::read_to_string("conf/kubernetes/remove.yaml").unwrap();
    let set = documents(&text).remove(0);
    let script = &set["spec"]["template"]["spec"]["initContainers"][0]["command"][2];
    let enter = "for place in $2; do mount --bind \"$0/$place\" \"$0/$place\" || exit 1; done &&\n\
                 for place in dev proc; do mount --rbind \"/$place\" \"$0/$place\" || exit 1; done &&\n\
                 exec chroot \"$0\" /bin/env \"$3\" /bin/sh -c \"$1\"";
    let remove = |mounted: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "sh", "-c", enter]).arg(image.0);
        command.arg(script.as_str().unwrap()).arg(mounted.join(" ")).arg(path_variable());
        let removed = command.output().unwrap();
        assert!(removed.status.success(), "{mounted:?}: {removed:?}");
    };
    let directories = ["var/lib/weft", "run/weft"];
    let places =
        [directories.as_slice(), &["host/bin/weft-cni", "host/net.d/10-weft.conflist"]].concat();
    let there = || -> Vec<&str> {
        places.iter().copied().filter(|place| image.0.join(place).exists()).collect()
    };
    assert_eq!(there(), places);
    remove(&directories);
    assert_eq!(there(), directories);
    for directory in directories {
        assert_eq!(fs::read_dir(image.0.join(directory)).unwrap().count(), 0, "{directory}");
    }
    remove(&[]);
    assert_eq!(there(), Vec::<&str>::new());
}

/// Replaces a node's daemon with one that sees only the image and the DaemonSet's mounts.
fn daemon_serves_from_image(image: &Image<'_>) {
    let mut lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("image") });
    serve(&lab, "n2-p1", PORT);
    let text = SERVICE.to_owned() + &slice(&lab, ("web", "IPv4"), PORT, &[("n2-p1", "")]);
    fs::write(lab.manifests().join("web.yaml"), text).unwrap();
    lab.stop("n1").unwrap();
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c '\n\
         for place in proc sys dev tmp run; do mount --rbind \"/$place\" \"$0/$place\" || exit 1; done\n\
         exec chroot \"$0\" /bin/env {} /usr/local/bin/weftd \"$@\"' '{}' \"$@\"\n",
        path_variable(),
        image.0.display()
    );
    let daemon = lab.dir().join("bin/weftd");
    fs::remove_file(&daemon).unwrap();
    fs::write(&daemon, script).unwrap();
    fs::set_permissions(&daemon, fs::Permissions::from_mode(0o755)).unwrap();
    lab.start("n1").unwrap();
    // A NodePort requires the image's `nft`.
    let world = lab.namespace(WORLD).unwrap();
    let to: SocketAddr = "192.168.77.1:30080".parse().unwrap();
    eventually("an external client reaches the NodePort", || {
        tcp(&world, to).is_ok_and(|answer| answer.server == "n2-p1")
    });
    let status = lab.admin("n1").unwrap().status().unwrap();
    assert!(status.problems.iter().all(is_expected), "{:?}", status.problems);
    lab.finish();
}
