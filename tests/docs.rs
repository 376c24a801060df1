//! The documents say what the code says.

// Clippy takes only functions marked `#[test]` for tests, not what they call.
#![allow(clippy::unwrap_used)]

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use vswitch::verdict::Reason;
use weft::api::capability::CapabilityName;
use weft::events::{Code, ExtraCode};

/// Parts of `docs/operations.md`, between marks, are made from the code. To write them anew:
/// `WEFT_WRITE_DOCS=1 cargo test --test docs`.
#[test]
fn every_drop_reason_capability_and_event_is_explained() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/operations.md");
    let found = fs::read_to_string(&path).unwrap();

    let mut reasons = String::from("\n| reason | meaning |\n|---|---|\n");
    for reason in Reason::ALL {
        writeln!(reasons, "| `{reason}` | {} |", reason.describe()).unwrap();
    }
    let mut capabilities = String::from("\n| name | on when |\n|---|---|\n");
    for name in CapabilityName::ALL {
        writeln!(capabilities, "| `{name}` | {} |", name.describe()).unwrap();
    }
    let expected = replace(&found, "reasons", &reasons);
    let expected = replace(&expected, "capabilities", &capabilities);
    let mut events = String::from("\n| code | level | meaning | what to do |\n|---|---|---|---|\n");
    let codes = Code::ALL.iter().map(|it| (it.as_str(), it.level(), it.meaning(), it.remedy()));
    let extra =
        ExtraCode::ALL.iter().map(|it| (it.as_str(), it.level(), it.meaning(), it.remedy()));
    for (code, level, meaning, remedy) in codes.chain(extra) {
        let level = level.name();
        writeln!(events, "| `{code}` | {level} | {meaning} | {remedy} |").unwrap();
    }
    let expected = replace(&expected, "events", &events);

    if std::env::var_os("WEFT_WRITE_DOCS").is_some() {
        fs::write(&path, expected).unwrap();
        return;
    }
    assert_eq!(found, expected, "run WEFT_WRITE_DOCS=1 cargo test --test docs");
}

/// The text with `part` between the marks of this name.
fn replace(text: &str, name: &str, part: &str) -> String {
    let begin = format!("<!-- {name}: generated, see tests/docs.rs -->\n");
    let end = format!("<!-- /{name} -->");
    let (before, rest) = text.split_once(&begin).unwrap();
    let (_, after) = rest.split_once(&end).unwrap();
    format!("{before}{begin}{part}\n{end}{after}")
}

/// Whoever reads that something is shown by a test is to find it.
#[test]
fn what_the_conformance_page_is_shown_by_is_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/conformance.md")).unwrap();
    let mut sources = String::new();
    for part in ["src", "tests", "conf", "vswitch"] {
        read_sources(&root.join(part), &mut sources);
    }
    let shown = page.lines().filter_map(|line| line.strip_suffix(" |")?.rsplit(" | ").next());
    let names: Vec<&str> = shown.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.len() > 30, "{names:?}");
    let missing = names.iter().filter(|name| !sources.contains(&format!("fn {name}(")));
    let missing: Vec<_> = missing.collect();
    assert_eq!(missing, Vec::<&&str>::new(), "tests were renamed: docs/conformance.md names them");
}

fn read_sources(directory: &Path, all: &mut String) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_sources(&path, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            all.push_str(&fs::read_to_string(&path).unwrap());
        }
    }
}
