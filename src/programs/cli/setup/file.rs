//! The configuration file, edited in place so that its other settings and its comments stay.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use conf::NodeConfig;
use overlay::state_file;
use toml_edit::{Array, DocumentMut, Item, TableLike, Value};

const NEW_FILE_MODE: u32 = 0o644;

/// A `weft.toml` with changes that are not saved yet.
#[derive(Debug)]
pub(super) struct ConfigFile {
    path: PathBuf,
    document: DocumentMut,
    /// The settings on the disk, if the file exists.
    saved: Option<NodeConfig>,
    /// The dotted names of the keys that have got another value.
    changed: Vec<&'static str>,
}

impl ConfigFile {
    /// Reads the file, or begins an empty one.
    ///
    /// # Errors
    /// Fails if the file exists and is unreadable or invalid.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let mut file = Self {
            path: path.to_owned(),
            document: DocumentMut::new(),
            saved: None,
            changed: Vec::new(),
        };
        if !fs::exists(path).with_context(|| format!("cannot read {}", path.display()))? {
            return Ok(file);
        }

        let invalid = || format!("correct or remove {}", path.display());
        let text = conf::read_text(path).with_context(invalid)?;
        file.saved = Some(conf::parse(path, &text).with_context(invalid)?);
        file.document = text.parse::<DocumentMut>().with_context(invalid)?;
        Ok(file)
    }

    /// Returns the settings on the disk, if the file exists.
    pub(super) fn saved(&self) -> Option<&NodeConfig> {
        self.saved.as_ref()
    }

    /// Returns the names of the keys that have got another value.
    pub(super) fn changed(&self) -> &[&'static str] {
        &self.changed
    }

    /// Sets `KEY` or `SECTION.KEY` to a string.
    pub(super) fn set(&mut self, name: &'static str, value: &str) {
        self.set_value(name, value.into());
    }

    /// Sets `KEY` or `SECTION.KEY` to a list of strings.
    pub(super) fn set_list(&mut self, name: &'static str, values: &[impl ToString]) {
        let list = Array::from_iter(values.iter().map(ToString::to_string));
        self.set_value(name, list.into());
    }

    fn set_value(&mut self, name: &'static str, mut value: Value) {
        let root = self.document.as_table_mut();
        let (table, key): (&mut dyn TableLike, _) = match name.split_once('.') {
            None => (root, name),
            Some((section, key)) => {
                let section = root.entry(section).or_insert_with(toml_edit::table);
                (section.as_table_like_mut().expect("the file was valid"), key)
            }
        };

        match table.get_mut(key).and_then(Item::as_value_mut) {
            Some(old) if strings(old) == strings(&value) => return,
            Some(old) => {
                // This holds the comment at the end of the line.
                *value.decor_mut() = old.decor().clone();
                *old = value;
            }
            None => _ = table.insert(key, Item::Value(value)),
        }
        self.changed.push(name);
    }

    /// Returns the settings with the changes.
    ///
    /// # Errors
    /// Fails if they are invalid.
    pub(super) fn settings(&self) -> Result<NodeConfig> {
        conf::parse(&self.path, &self.document.to_string()).context("invalid options")
    }

    /// Writes the changes, if there are any. The file keeps its mode, and a link to it stays.
    pub(super) fn save(&self) -> Result<()> {
        if self.changed.is_empty() {
            return Ok(());
        }

        let (path, mode) = match fs::metadata(&self.path) {
            Ok(metadata) => (fs::canonicalize(&self.path)?, metadata.permissions().mode()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (self.path.clone(), NEW_FILE_MODE)
            }
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", self.path.display()));
            }
        };
        Ok(state_file::write_with_mode(&path, self.document.to_string().as_bytes(), mode)?)
    }
}

/// Returns the text of a string, or of each string in a list.
fn strings(value: &Value) -> Vec<Option<&str>> {
    match value.as_array() {
        Some(list) => list.iter().map(Value::as_str).collect(),
        None => vec![value.as_str()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(bytes: &[u8], edit: impl FnOnce(&mut ConfigFile)) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft.toml");
        fs::write(&path, bytes).unwrap();

        let mut file = ConfigFile::open(&path).unwrap();
        edit(&mut file);
        file.settings().unwrap();
        file.save().unwrap();
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn comments_and_other_settings_stay() {
        let before = "# Rack 7\nnetwork = 'a'\nseeds = ['n1'] # the old server\n\n\
                      [lease]\n# Agreed with the network team\nranges = ['10.1.0.0/16']\nhold_s = 900\n";

        let after = edited(before.as_bytes(), |file| {
            file.set("network", "a");
            file.set_list("seeds", &["n2"]);
            file.set_list("lease.ranges", &["10.2.0.0/16"]);
            assert_eq!(file.changed(), ["seeds", "lease.ranges"]);
        });

        let expected = before.replace("'n1'", "\"n2\"").replace("'10.1.0.0/16'", "\"10.2.0.0/16\"");
        assert_eq!(after, expected);
    }

    #[test]
    fn a_section_may_be_dotted_inline_or_missing_in_a_file_from_windows() {
        for section in ["lease.hold_s = 900", "lease = { hold_s = 900 }", ""] {
            let before = format!("\u{feff}network = 'a'\r\nseeds = ['n1']\r\n{section}");

            let after =
                edited(before.as_bytes(), |file| file.set_list("lease.ranges", &["10.2.0.0/16"]));

            let settings = conf::parse(Path::new("weft.toml"), &after).unwrap();
            assert_eq!(settings.lease.ranges, ["10.2.0.0/16".parse().unwrap()]);
            assert_eq!(after.contains("hold_s = 900"), !section.is_empty());
        }
    }

    #[test]
    fn a_linked_file_keeps_its_link_and_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("weft.toml"), dir.path().join("managed.toml"));
        state_file::write_with_mode(&target, b"network = 'a'\nseeds = []\n", 0o600).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();

        let mut file = ConfigFile::open(&link).unwrap();
        file.set("network", "b");
        file.save().unwrap();

        assert!(link.is_symlink());
        assert!(fs::read_to_string(&target).unwrap().contains("\"b\""));
        assert_eq!(fs::metadata(target).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
