//! Replay of the committed fuzz corpora.

use std::fs;
use std::path::Path;

/// Runs a fuzz target on each input in `tests/fuzz/corpus/TARGET`.
pub fn replay(target: &str, run: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target);
    let mut inputs = 0;
    for entry in fs::read_dir(&corpus).expect("the corpus is committed") {
        let path = entry.expect("the corpus is readable").path();
        eprintln!("{}", path.display());
        run(&fs::read(path).expect("the input is readable"));
        inputs += 1;
    }
    assert!(inputs > 0, "{} is empty", corpus.display());
}
