//! Checks that every documented annotation and ConfigMap key has a row, and that every table runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;

use crate::table;
use crate::tables::NAMES;

#[test]
fn every_table_is_a_test() {
    let files = fs::read_dir(table::directory()).unwrap();
    let files: BTreeSet<_> =
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(files, NAMES.iter().map(|name| format!("{name}.yaml")).collect());
}

#[test]
fn every_documented_annotation_has_a_row() {
    let mut documented = documented("Annotations");
    assert!(documented.len() > 50, "the table of annotations was not found: {documented:?}");

    for row in NAMES.iter().flat_map(|name| table::load(name)).flat_map(|table| table.rows) {
        for (name, ..) in row.ingresses().flat_map(|(_, ingress)| ingress.all_annotations()) {
            documented.remove(name);
        }
    }
    assert!(documented.is_empty(), "annotations without a row: {documented:?}");
}

#[test]
fn every_documented_configmap_key_has_a_table() {
    let mut documented = documented("ConfigMap");
    assert!(documented.len() > 50, "the table of keys was not found: {documented:?}");
    for table in NAMES.iter().flat_map(|name| table::load(name)) {
        documented.retain(|key| !table.configmap.contains_key(key));
    }
    assert!(documented.is_empty(), "keys without a table: {documented:?}");
}

#[test]
fn names_are_read_from_the_second_column() {
    let page = "| `x` | `a{,-b}-{c,d}` (`on`), `e: f`, `HTTP`, `weft.io/g` | `y` |\n\n| x | `z` |";
    let names = Vec::from_iter(names_in_first_table(page));
    assert_eq!(names, ["a-b-c", "a-b-d", "a-c", "a-d", "e", "weft.io/g"]);
}

/// Returns the names in a section of the reference.
fn documented(heading: &str) -> BTreeSet<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/ingress-annotations.md");
    let page = fs::read_to_string(page).unwrap();
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    names_in_first_table(section.unwrap())
}

/// Text in parentheses or after a colon gives values, not names.
fn names_in_first_table(page: &str) -> BTreeSet<String> {
    let lines = page.lines().skip_while(|line| !line.starts_with('|'));
    let cells =
        lines.take_while(|line| line.starts_with('|')).filter_map(|line| line.split('|').nth(2));
    let remark = regex::bytes::Regex::new(r"(?-u)\([^)]*\)").unwrap();
    let name = Regex::new("^[a-z][a-z0-9./-]*$").unwrap();
    let mut names = BTreeSet::new();
    for cell in cells {
        let cell =
            String::from_utf8(remark.replace_all(cell.as_bytes(), b"").into_owned()).unwrap();
        let spans = cell.split('`').skip(1).step_by(2).filter_map(|span| span.split(':').next());
        names.extend(spans.flat_map(expand_braces).filter(|text| name.is_match(text)));
    }
    names
}

fn expand_braces(text: &str) -> Vec<String> {
    let Some((before, rest)) = text.split_once('{') else { return vec![text.to_owned()] };
    let (choices, after) = rest.split_once('}').expect("braces are balanced");
    choices
        .split(',')
        .flat_map(|choice| expand_braces(&format!("{before}{choice}{after}")))
        .collect()
}
