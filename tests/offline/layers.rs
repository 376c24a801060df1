//! The layer rule: a top-level module imports only from lower layers.
//!
//! Comments and `#[cfg(test)]` items are exempt.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level modules of a crate, from the lowest layer to the highest.
struct Layers {
    source: &'static str,
    modules: &'static [&'static str],
    /// The number of lowest layers whose modules may import each other.
    mutual: usize,
}

const NODE: Layers = Layers {
    source: "src/node",
    modules: &[
        "calls check kubernetes networks reload route_expiry sites",
        "control",
        "peers",
        "docker renaming",
        "admin uninstall",
        "daemon",
    ],
    mutual: 0,
};

const PROXY: Layers = Layers {
    source: "src/features/proxy",
    modules: &["message", "routing", "sockets translate", "live report", "explain server"],
    mutual: 0,
};

const VSWITCH: Layers = Layers {
    source: "vswitch/src",
    modules: &[
        "config counters frame ix mac sync verdict wire",
        "flows observe offload policy port prefix_map service share tables",
        "device pipeline",
        "runtime sim",
    ],
    mutual: 2,
};

impl Layers {
    fn of(&self, module: &str) -> Option<usize> {
        self.modules.iter().position(|layer| layer.split(' ').any(|name| name == module))
    }

    fn allows(&self, from: &str, to: &str) -> bool {
        let (Some(own), Some(other)) = (self.of(from), self.of(to)) else { return false };
        from == to || other < own || (other == own && own < self.mutual)
    }

    fn violations(&self) -> Vec<String> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(self.source);
        let (mut violations, mut import_count) = (Vec::new(), 0);
        for file in source_files(&root) {
            let relative = file.strip_prefix(&root).unwrap();
            let path = relative.with_extension("");
            let mut module: Vec<_> = path.iter().map(|part| part.to_str().unwrap()).collect();
            module.pop_if(|name| *name == "mod");
            let (from, file_name) = (module[0], relative.display());
            if from == "lib" || module.contains(&"tests") {
                continue;
            }
            if self.of(from).is_none() {
                violations.push(format!("{file_name}: assign {from} to a layer"));
            }
            for to in imports(&fs::read_to_string(&file).unwrap(), module.len()) {
                import_count += 1;
                if !self.allows(from, &to) {
                    let (own, other) = (self.of(from), self.of(&to));
                    violations.push(format!("{file_name}: layer {own:?} imports {to} ({other:?})"));
                }
            }
        }
        assert!(import_count > 30, "the scan found only {import_count} imports");
        violations
    }
}

fn source_files(dir: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(source_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.insert(path);
        }
    }
    files
}

/// Removes what is exempt. Relies on rustfmt: an item ends at the indentation where it starts.
fn checked_code(source: &str) -> String {
    let mut lines = source.lines().map(|line| line.split("//").next().unwrap().trim_end());
    let mut code = String::new();
    while let Some(line) = lines.next() {
        let attribute = line.trim_start();
        if attribute == "#[cfg(test)]" || attribute.starts_with("#[cfg(all(test") {
            let indent = line.len() - attribute.len();
            // A block ends at its brace: a multi-line string in it may have any indentation.
            let mut is_block = false;
            lines.find(|line| {
                let text = line.trim_start();
                let is_outer = line.len() - text.len() == indent;
                is_block |= is_outer && text.ends_with('{');
                let is_end = match is_block {
                    true => ["}", "};", "},"].contains(&text),
                    false => text.ends_with([';', ',', '}']),
                };
                is_outer && is_end
            });
        } else {
            code.extend([line, "\n"]);
        }
    }
    code
}

/// The top-level modules named in a file whose module is `depth` levels below the crate root.
fn imports(source: &str, depth: usize) -> BTreeSet<String> {
    let code = checked_code(source);
    let name = |path: &str| -> String {
        path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let mut found = BTreeSet::new();
    for root in ["crate::".to_owned(), "super::".repeat(depth)] {
        for path in code.split(&root).skip(1) {
            let Some(group) = path.strip_prefix('{') else {
                found.insert(name(path));
                continue;
            };
            found.insert(name(group));
            let mut nesting = 0;
            for (index, c) in group.char_indices() {
                match c {
                    '{' => nesting += 1,
                    '}' if nesting == 0 => break,
                    '}' => nesting -= 1,
                    ',' if nesting == 0 => drop(found.insert(name(&group[index + 1..]))),
                    _ => {}
                }
            }
        }
    }
    found.remove("");
    found
}

#[test]
fn the_daemon_imports_only_lower_layers() {
    let violations = NODE.violations();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn the_proxy_imports_only_lower_layers() {
    let violations = PROXY.violations();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn vswitch_imports_only_lower_layers() {
    let violations = VSWITCH.violations();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn the_scan_finds_every_form_of_import() {
    let source = "\
        //! [`crate::comment`]\n\
        use crate::{a::{x, y}, b,\n};\n\
        use super::super::c::Z;\n\
        use super::sibling;\n\
        #[cfg(test)]\nmod tests {\n    use crate::test;\n}\n\
        fn f() { crate::d::g() }\n";
    assert_eq!(Vec::from_iter(imports(source, 2)), ["a", "b", "c", "d"]);
    assert!(NODE.allows("daemon", "admin") && VSWITCH.allows("flows", "service"));
    assert!(!NODE.allows("control", "admin") && !NODE.allows("calls", "check"));
    assert!(!VSWITCH.allows("device", "pipeline") && !VSWITCH.allows("runtime", "engine"));
}

/// A feature is a struct that borrows what it needs. A method of `Control` can reach everything.
#[test]
fn control_has_methods_in_few_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/node");
    let mut files = source_files(&root);
    files.retain(|file| fs::read_to_string(file).unwrap().contains("impl Control {"));
    let allowed = ["apply", "attach", "cni_verbs", "gather", "mod", "reconcile", "startup"];
    assert_eq!(files, allowed.map(|name| root.join(format!("control/{name}.rs"))).into());
}
