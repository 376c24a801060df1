//! The files that `weft join` writes, and the generated man pages and completions.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

fn weft(dir: &Path, line: &str) -> Output {
    let mut weft = Command::new(env!("CARGO_BIN_EXE_weft"));
    weft.current_dir(dir).args(line.split(' ')).output().unwrap()
}

/// Creates a directory with the two secrets `first` and `second`.
fn host() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["first", "second"] {
        fs::write(dir.path().join(name), weft(dir.path(), "key generate --stdout").stdout).unwrap();
    }
    dir
}

fn join(dir: &Path, arguments: &str) -> Result<(), String> {
    let mut line = format!("join --config etc/weft.toml {arguments}");
    // This machine may use the default ranges, as in a pod.
    if !arguments.contains("-range") && !dir.join("etc/weft.toml").exists() {
        line += " --pod-range 198.18.0.0/16 --service-range 198.19.0.0/16";
    }

    let output = weft(dir, &line);
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[test]
fn join_writes_a_valid_configuration_and_a_private_key_file() {
    let host = host();
    let ranges = "--pod-range 198.18.0.0/16 --pod-range fd00:1::/48 --service-range 198.19.0.0/16 \
                  --service-range fd00:2::/112";
    join(host.path(), &format!("192.0.2.1 n2.example.org --secret-file first {ranges}")).unwrap();
    let config = conf::load(&host.path().join("etc/weft.toml")).unwrap();
    assert_eq!((config.seeds.len(), config.lease.ranges.len()), (2, 2));
    assert_eq!(format!("{:?}", config.dns.addresses), "[198.19.0.10, fd00:2::a]");
    let keys = &config.overlay.key_file;
    assert_eq!(fs::metadata(keys).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read(keys).unwrap(), fs::read(host.path().join("first")).unwrap());
}

#[test]
fn join_replaces_different_files_only_with_force() {
    let host = host();
    let files =
        || ["weft.toml", "keys"].map(|it| fs::read(host.path().join("etc").join(it)).unwrap());
    join(host.path(), "n1.example.org --secret-file first").unwrap();
    let before = files();
    join(host.path(), "n1.example.org --secret-file first").unwrap();
    for arguments in ["n2.example.org --secret-file first", "n1.example.org --secret-file second"] {
        assert!(join(host.path(), arguments).unwrap_err().contains("--force"));
        assert_eq!(files(), before);
    }
    join(host.path(), "n2.example.org --secret-file second --force").unwrap();
    assert!(files().iter().zip(&before).all(|(new, old)| new != old));
}

#[test]
fn join_changes_only_the_settings_that_it_is_given() {
    let host = host();
    let path = host.path().join("etc/weft.toml");
    join(host.path(), "n1.example.org --secret-file first --network prod --encrypt").unwrap();
    let edited =
        fs::read_to_string(&path).unwrap() + "\n# For the audit\n[flow_log]\nenabled = true\n";
    fs::write(&path, &edited).unwrap();

    // An edit does not make the same command need --force.
    join(host.path(), "n1.example.org --secret-file first").unwrap();
    let refusal = join(host.path(), "n2.example.org --secret-file first").unwrap_err();
    assert!(refusal.contains("other values for seeds;"), "{refusal}");

    join(host.path(), "n2.example.org --secret-file first --force").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), edited.replace("n1.example", "n2.example"));
}

#[test]
fn join_leaves_an_invalid_file_alone() {
    let host = host();
    let path = host.path().join("etc/weft.toml");
    fs::create_dir(host.path().join("etc")).unwrap();
    fs::write(&path, "network = 'prod\n").unwrap();

    let refusal = join(host.path(), "n1.example.org --secret-file first --force").unwrap_err();

    assert!(refusal.contains("correct or remove"), "{refusal}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "network = 'prod\n");
}

#[test]
fn join_writes_nothing_for_invalid_input() {
    let host = host();
    for (arguments, expected) in [
        // Standard input is empty, as after a failed `ssh`.
        ("n1.example.org", "no key found"),
        ("n1.example.org --secret-file missing", "cannot read missing"),
        ("198.19.0.5 --secret-file first", "--service-range"),
        ("n1.example.org --secret-file first --network a\"\nb", "network"),
        ("n1.example.org --secret-file first --service-range 10.2.0.0/30", "too small"),
    ] {
        let error = join(host.path(), arguments).unwrap_err();
        assert!(error.contains(expected), "{arguments}: {error}");
        assert!(!host.path().join("etc").exists(), "{arguments}");
    }
}

#[test]
fn man_pages_and_completions_cover_subcommands() {
    let dir = tempfile::tempdir().unwrap();
    assert!(weft(dir.path(), "man pages").status.success());
    for page in ["weft.1", "weftd.1", "weft-key-add.1"] {
        assert!(fs::read_to_string(dir.path().join("pages").join(page)).unwrap().contains(".TH"));
    }
    for shell in ["bash", "fish", "zsh"] {
        let script = weft(dir.path(), &format!("completion {shell}")).stdout;
        assert!(String::from_utf8(script).unwrap().contains("secret-file"), "{shell}");
    }
}
