//! The runner's report for each way a test can end. Runs itself with [`SCENARIO`] set.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[macro_use]
extern crate harness;

use std::env;
use std::process::{Command, ExitCode};

use harness::{Missing, require_programs, skip};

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
            .envs(REQUIRE.map(|variable| (variable, if required { "1" } else { "0" })))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.success(), passes, "{scenario}: {text}");
        assert!(text.contains(expected), "{scenario}: {text}");
        assert_eq!(text.contains("captured output"), !passes, "{scenario}: {text}");
    }
}

fn play(scenario: &str) {
    println!("captured output");
    match scenario {
        "pass" => {}
        "exit" => std::process::exit(0),
        "program" => require_programs(&[("weft-absent", "absent")]),
        "privilege" => skip(Missing::Privilege, "not root"),
        "feature" => skip(Missing::KernelFeature, "no SCTP"),
        _ => panic!("{scenario}"),
    }
}
