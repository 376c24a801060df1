//! Checks of the manual against the code.
//!
//! `WEFT_WRITE_DOCS=1 cargo test --test docs` regenerates the reference pages.

// Clippy recognizes only `#[test]` functions as tests, not their helpers.
#![allow(clippy::unwrap_used)]

mod cli;
mod examples;
mod references;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the files with `extension` below `directory`.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| match path.is_dir() {
        true if path.ends_with("target") => Vec::new(),
        true => files(&path, extension),
        false => Vec::from_iter(path.extension().is_some_and(|it| it == extension).then_some(path)),
    };
    paths.flat_map(below).collect()
}

/// Returns the path and text of every page of the manual.
fn pages() -> Vec<(PathBuf, String)> {
    let top = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(|name| root().join(name));
    let paths = files(&root().join("docs"), "md").into_iter().chain(top);
    paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

fn broken_links(pages: impl IntoIterator<Item = (PathBuf, String)>) -> Vec<String> {
    let mut broken = Vec::new();
    for (path, text) in pages {
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        let missing =
            |target: &&str| !target.contains(':') && !path.parent().unwrap().join(target).exists();
        broken
            .extend(targets.filter(missing).map(|target| format!("{}: {target}", path.display())));
    }
    broken
}

#[test]
fn relative_links_resolve() {
    assert_eq!(broken_links(pages()), Vec::<String>::new());
}

/// Returns the anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    let headings = prose.filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn linked_headings_exist() {
    let mut broken = Vec::new();
    for (path, text) in pages() {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let relative = links.filter(|link| !link.contains(':'));
        for (file, anchor) in relative.filter_map(|link| link.split_once('#')) {
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let page = fs::read_to_string(target).unwrap();
            if !anchors(&page).iter().any(|known| known == anchor) {
                broken.push(format!("{}: {file}#{anchor}", path.display()));
            }
        }
    }
    assert_eq!(broken, Vec::<String>::new());
}

#[test]
fn the_packaged_manual_has_the_examples_and_no_dead_links() {
    let dir = tempfile::tempdir().unwrap();
    let copied =
        std::process::Command::new(root().join("conf/packaging/manual")).arg(dir.path()).status();
    assert!(copied.unwrap().success());
    let read = |path: PathBuf| (path.clone(), fs::read_to_string(path).unwrap());
    assert!(read(dir.path().join("docs/lab.md")).1.contains("](../conf/lab/test_lab.py)"));
    assert_eq!(broken_links(files(dir.path(), "md").into_iter().map(read)), Vec::<String>::new());
}

#[test]
fn tests_named_by_the_conformance_page_exist() {
    let page = fs::read_to_string(root().join("docs/conformance.md")).unwrap();
    let sources =
        ["src", "tests", "conf", "vswitch"].iter().flat_map(|dir| files(&root().join(dir), "rs"));
    let sources: String = sources.map(|path| fs::read_to_string(path).unwrap()).collect();
    let shown = page.lines().filter_map(|line| line.strip_suffix(" |")?.rsplit(" | ").next());
    let names: Vec<&str> = shown.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.len() > 30, "{names:?}");
    let missing = names.iter().filter(|name| !sources.contains(&format!("fn {name}(")));
    let missing: Vec<_> = missing.collect();
    assert_eq!(missing, Vec::<&&str>::new(), "tests were renamed: docs/conformance.md names them");
}
