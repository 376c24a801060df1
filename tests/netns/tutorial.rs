//! `docs/tutorial.md`: each command must print what the page shows.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use regex::Regex;

use crate::common::manual::{follow, steps};
use crate::common::{NFT, require_labs, require_programs, within};

/// The parts of the output that differ between runs or machines.
const VARIABLE: [&str; 9] = [
    r"pid [0-9]+",
    r"10\.244\.[0-9]+",            // pod subnets
    r":[0-9]{5} >",                // source ports
    r"[0-9-]+T[0-9:.]+Z",          // timestamps
    r"( ?[0-9.]+ ?(us|ms|s|m))+ ", // durations
    r"[0-9]+%",                    // probe loss
    r" [0-9]+\.[0-9]+\.[0-9]+ ",   // the version
    r"[0-9a-f]{8}$",               // key IDs
    r"\(28\) .*",                  // curl's wording of a timeout
];

#[test]
fn the_tutorial_shows_real_output() {
    require_labs();
    require_programs(&[NFT, ("curl", "curl"), ("python3", "python3")]);
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let labs = dir.path().join("labs");
    let _cleanup = Cleanup(&labs);
    for (ix, (command, shown)) in steps("tutorial.md").into_iter().enumerate() {
        let check = || -> Result<(), String> {
            // Each step has its own file, because a background command keeps it open.
            let script = format!("set +ex; unset WEFT_LAB; exec >{ix}.out 2>&1\n{command}true");
            follow(&script, dir.path(), &labs);
            let output = fs::read_to_string(dir.path().join(format!("{ix}.out"))).unwrap();
            let is_shown = match shown.strip_suffix("...\n") {
                Some(start) => masked(&output).starts_with(&masked(start)),
                None => masked(&output) == masked(&shown),
            };
            if is_shown {
                return Ok(());
            }
            Err(format!("{command}printed:\n{output}but the page shows:\n{shown}"))
        };
        // The test is faster than a reader, so it repeats queries until the cluster has caught up.
        let queries = ["weft nodes", "weft services", "weft explain", "weft capture", "-- curl"];
        let is_query = queries.into_iter().any(|query| command.contains(query));
        within(Duration::from_secs(if is_query { 30 } else { 0 }), check);
    }
}

/// Returns the lines without their column padding and variable parts.
fn masked(text: &str) -> Vec<String> {
    let variable = Regex::new(&VARIABLE.join("|")).unwrap();
    let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    lines.map(|line| variable.replace_all(&line, "_").into_owned()).collect()
}

/// Removes the labs that a failed test leaves in a directory.
struct Cleanup<'a>(&'a Path);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        let mut weft = Command::new(env!("CARGO_BIN_EXE_weft"));
        let _ = weft.args(["lab", "down", "--all"]).env("WEFT_LAB_DIR", self.0).output();
    }
}
