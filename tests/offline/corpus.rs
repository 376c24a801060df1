//! Replays the committed fuzz corpora: `tests/fuzz/corpus/<target>/`.

#[path = "../fuzz/src/weft_targets.rs"]
#[allow(unreachable_pub, reason = "in the fuzz package the same file is a public module")]
mod targets;

use std::fs;
use std::path::Path;

#[test]
fn policies() {
    replay("policies", targets::policies);
}

#[test]
fn ingress() {
    replay("ingress", targets::ingress);
}

#[test]
fn http() {
    replay("http", targets::http);
}

#[test]
fn lab_file() {
    replay("lab_file", targets::lab_file);
}

#[test]
fn container_labels() {
    replay("container_labels", targets::container_labels);
}

#[test]
fn bgp() {
    replay("bgp", targets::bgp);
}

#[test]
fn flannel() {
    replay("flannel", targets::flannel);
}

fn replay(name: &str, target: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(name);
    let mut inputs = 0;
    for entry in fs::read_dir(&corpus).expect("the corpus is committed") {
        let path = entry.expect("the corpus is readable").path();
        eprintln!("{}", path.display());
        target(&fs::read(path).expect("the input is readable"));
        inputs += 1;
    }
    assert!(inputs > 0, "{} is empty", corpus.display());
}
