//! Runs the examples of a page of the manual.
//!
//! Each `console` block runs, unless `<!-- not run -->` precedes it. A command must succeed, or fail
//! if its comment says so. A block that follows "Save this as `NAME`:" is written to that file.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Returns the page's commands as a shell script.
pub fn script(page: &str) -> String {
    steps(page).into_iter().map(|(command, _)| command).collect()
}

/// Returns the page's shell commands, each with the output that the page shows for it.
pub fn steps(page: &str) -> Vec<(String, String)> {
    let text =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page))
            .unwrap();
    let parts: Vec<_> = text.split("```").collect();
    let mut steps: Vec<(String, String)> = Vec::new();
    for [before, block] in parts.as_chunks().0 {
        let (before, (language, body)) = (before.trim_end(), block.split_once('\n').unwrap());
        if let Some((_, name)) =
            before.strip_suffix("`:").and_then(|it| it.rsplit_once("this as `"))
        {
            steps.push((format!("cat >{name} <<'END'\n{body}END\n"), String::new()));
        } else if language == "console" && !before.ends_with("<!-- not run -->") {
            for line in body.replace("\\\n", "").lines() {
                let prompt = line
                    .find(['$', '#'])
                    .filter(|at| line[..*at].bytes().all(|it| it.is_ascii_alphanumeric()));
                let Some(at) = prompt else {
                    if let Some((_, shown)) = steps.last_mut() {
                        shown.extend([line, "\n"]);
                    }
                    continue;
                };
                let (host, command) = (&line[..at], line[at + 1..].trim());
                let (command, comment) = command.split_once("  # ").unwrap_or((command, ""));
                let command = if host.is_empty() {
                    command.to_owned()
                } else {
                    format!("on {host} {command}")
                };
                let command = match comment.contains("fails") {
                    true => format!("if {command}; then exit 1; fi\n"),
                    false => format!("{command}\n"),
                };
                steps.push((command, String::new()));
            }
        }
    }
    assert!(!steps.is_empty(), "{page} has no examples");
    steps
}

/// Runs a script in `dir`, with the `weft` of this build in `PATH`, and returns its output.
#[track_caller]
pub fn follow(script: &str, dir: &Path, labs: &Path) -> String {
    let (programs, log) = (super::programs(), dir.join("output"));
    let mut command = Command::new("bash");
    command.args(["-exc", script]).current_dir(dir).env("WEFT_LAB_DIR", labs);
    command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
    for proxy in ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"] {
        command.env_remove(proxy);
    }
    let file = fs::File::create(&log).unwrap();
    let status = command.stdout(file.try_clone().unwrap()).stderr(file).status().unwrap();
    let output = fs::read_to_string(log).unwrap();
    if !status.success()
        && let Some(evidence) = harness::evidence_dir()
    {
        super::evidence::save_files(dir, &evidence.join("script"));
        super::evidence::save_files(labs, &evidence.join("script-labs"));
    }
    assert!(status.success(), "{output}");
    // A missing program would satisfy a script that expects a command to fail.
    assert!(!output.contains("command not found"), "{output}");
    output
}

/// Runs a script on an existing lab.
#[track_caller]
pub fn shell(lab: &lab::Lab, script: &str) -> String {
    let script = format!("export WEFT_LAB={}\n{script}", lab.state().config.name);
    follow(&script, tempfile::tempdir().unwrap().path(), lab.dir().parent().unwrap())
}
