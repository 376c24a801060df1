//! The runner's report for each way a test can end, and the programs that a test finds. Runs itself
//! with [`SCENARIO`] set.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[macro_use]
extern crate harness;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs};

use harness::{Missing, evidence_dir, find, require_programs, skip};

const SCENARIO: &str = "WEFT_HARNESS_SCENARIO";
const NAME: &str = "each_outcome_is_reported";
const REQUIRE: [&str; 2] = ["WEFT_REQUIRE_INTEROP", "WEFT_REQUIRE_KERNEL_TESTS"];

fn main() -> ExitCode {
    harness::run()
}

#[test]
fn each_outcome_is_reported() {
    if let Ok(scenario) = env::var(SCENARIO) {
        return play(&scenario);
    }
    for (scenario, required, passes, expected) in [
        ("pass", false, true, "1 passed; 0 failed; 0 ignored"),
        ("panic", false, false, "captured output"),
        ("exit", false, false, "the test did not complete"),
        ("program", false, true, "not installed: weft-absent (package absent)"),
        ("program", true, false, "WEFT_REQUIRE_INTEROP=1 forbids"),
        ("privilege", false, true, "0 passed; 0 failed; 1 ignored"),
        ("privilege", true, false, "WEFT_REQUIRE_KERNEL_TESTS=1 forbids"),
        ("feature", true, true, "0 passed; 0 failed; 1 ignored"),
    ] {
        let output = Command::new(env::current_exe().unwrap())
            .args(["another_filter", NAME, "--color", "never"])
            .env(SCENARIO, scenario)
            .env_remove("RUST_TEST_NOCAPTURE")
            .env_remove("WEFT_TEST_TIMES")
            .envs(REQUIRE.map(|variable| (variable, if required { "1" } else { "0" })))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.success(), passes, "{scenario}: {text}");
        assert!(text.contains(expected), "{scenario}: {text}");
        assert_eq!(text.contains("captured output"), !passes, "{scenario}: {text}");

        let evidence = text.lines().find_map(|line| line.strip_prefix("evidence: "));
        assert_eq!(evidence.is_some(), !passes, "{scenario}: {text}");
        if let Some(evidence) = evidence {
            check_and_remove(Path::new(evidence));
        }
    }
}

fn check_and_remove(evidence: &Path) {
    assert_eq!(evidence.parent(), evidence_dir().unwrap().parent());
    assert!(fs::read_to_string(evidence.join("output.log")).unwrap().contains("captured output"));
    assert!(evidence.join("saved").exists());
    fs::remove_dir_all(evidence).unwrap();
}

fn play(scenario: &str) {
    println!("captured output");
    let evidence = evidence_dir().unwrap();
    fs::create_dir_all(evidence).unwrap();
    fs::write(evidence.join("saved"), "").unwrap();

    match scenario {
        "pass" => {}
        "exit" => std::process::exit(0),
        "program" => require_programs(&[("weft-absent", "absent")]),
        "privilege" => skip(Missing::Privilege, "not root"),
        "feature" => skip(Missing::KernelFeature, "no SCTP"),
        _ => panic!("{scenario}"),
    }
}

#[test(costly)]
fn a_costly_test_is_left_out_only_on_request() {
    if env::var_os(SCENARIO).is_some() {
        return;
    }

    for (skips, expected) in
        [("0", "1 passed; 0 failed; 0 ignored"), ("1", "0 passed; 0 failed; 1 ignored")]
    {
        let output = Command::new(env::current_exe().unwrap())
            .args(["a_costly_test", "--color", "never"])
            .env(SCENARIO, "pass")
            .env("WEFT_SKIP_COSTLY_TESTS", skips)
            .env_remove("WEFT_TEST_TIMES")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn only_declared_programs_are_found() {
    // Every system has `tac` and `nl`, but they are not base programs.
    let runs = |program: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{program} --version")]).output().unwrap().status.success()
    };
    assert!(runs("cat"));
    assert!(!runs("tac"));
    assert_eq!(find("tac"), None);
    assert!(Command::new("tac").output().is_err());

    require_programs(&[("tac", "coreutils")]);
    assert!(runs("tac"));
    assert!(find("tac").is_some());
    assert!(!runs("nl"));
}

#[test]
fn a_running_child_finds_a_program_that_is_declared_later() {
    let mut shell = Command::new("sh");
    shell.args(["-c", "read -r line; tac --version"]).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut shell = shell.spawn().unwrap();

    require_programs(&[("tac", "coreutils")]);
    drop(shell.stdin.take());
    assert!(shell.wait().unwrap().success());
}

#[test]
fn times_are_reported_on_request() {
    let report = tempfile::NamedTempFile::new().unwrap();
    let mut runner = Command::new(env::current_exe().unwrap());
    runner.arg("only_declared").env("WEFT_TEST_TIMES", report.path());
    assert!(runner.output().unwrap().status.success());

    let text = fs::read_to_string(report.path()).unwrap();
    let [elapsed, cpu, path] = Vec::from_iter(text.split_whitespace())[..] else {
        panic!("{text}")
    };
    assert!(elapsed.parse::<f64>().is_ok() && cpu.parse::<f64>().is_ok(), "{text}");
    assert_eq!(path, "outcomes::only_declared_programs_are_found");
}
