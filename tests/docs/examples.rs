//! The configuration and manifest examples in the manual are valid.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Returns the fenced code blocks in `language`, with their pages.
fn blocks(language: &str) -> Vec<(PathBuf, String)> {
    let mut blocks = Vec::new();
    for (path, text) in super::pages() {
        for rest in text.split(&format!("```{language}\n")).skip(1) {
            let block = rest.split("```").next().unwrap();
            // A block in a list item is indented.
            let indent = block.len() - block.trim_start_matches(' ').len();
            let lines = block.lines().map(|line| format!("{}\n", line.get(indent..).unwrap_or("")));
            blocks.push((path.clone(), lines.collect()));
        }
    }
    assert!(!blocks.is_empty(), "the manual has no {language} example");
    blocks
}

#[test]
fn configuration_examples_are_valid() {
    for (path, mut text) in blocks("toml") {
        if text.starts_with("[dependencies]") {
            toml::from_str::<toml::Table>(&text).unwrap();
            continue;
        }
        if text.starts_with("nodes = ") {
            lab::LabFile::parse(&path, &text).unwrap();
            continue;
        }
        for (key, value) in [("network", "\"example\""), ("seeds", "[]")] {
            if !text.lines().any(|line| line.starts_with(&format!("{key} "))) {
                text.insert_str(0, &format!("{key} = {value}\n"));
            }
        }
        conf::parse(&path, &text).unwrap_or_else(|errors| panic!("{errors}\n{text}"));
    }
}

#[test]
fn manifest_examples_are_valid() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("example.yaml");
    for (path, text) in blocks("yaml").into_iter().filter(|(_, text)| text.contains("kind:")) {
        fs::write(&file, &text).unwrap();
        let output =
            Command::new(env!("CARGO_BIN_EXE_weft")).arg("validate").arg(&file).output().unwrap();
        assert!(output.status.success(), "{}: {output:?}\n{text}", path.display());
    }
}
