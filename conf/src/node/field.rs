//! The types that describe a section and its fields.

use super::check::check_path;

/// A section of the configuration file.
#[derive(Debug)]
pub struct Section {
    /// The TOML table name, or empty for the top level.
    pub name: &'static str,
    /// Description for the reference page.
    pub doc: &'static str,
    /// The fields, in documentation order.
    pub fields: &'static [Field],
}

impl Section {
    /// Looks up a field by name.
    pub fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the dotted path of a field, as used in error messages and cross-field checks.
    pub fn path(&self, field: &str) -> String {
        if self.name.is_empty() { field.into() } else { format!("{}.{field}", self.name) }
    }
}

/// A field of a section.
#[derive(Debug)]
pub struct Field {
    /// The TOML key.
    pub name: &'static str,
    /// The accepted values.
    pub kind: Kind,
    /// The value used when the key is omitted.
    pub default: Default,
    /// Description for the reference page, including the behaviour at the limits.
    pub doc: &'static str,
}

/// The type and constraints of a field.
#[derive(Debug)]
pub enum Kind {
    /// A string that passes `check`.
    Text {
        /// Description of the accepted format.
        form: &'static str,
        /// Validates the value.
        check: Check,
    },
    /// An integer.
    Whole {
        /// Smallest value.
        min: u64,
        /// Largest value.
        max: u64,
        /// The unit; empty for a plain number.
        unit: &'static str,
    },
    /// `true` or `false`.
    Switch,
    /// One of a fixed set of strings.
    Choice(&'static [&'static str]),
    /// A list of strings that pass the check.
    List {
        /// Description of the accepted entries.
        form: &'static str,
        /// Validates one entry.
        check: Check,
        /// Minimum number of entries.
        count_min: usize,
        /// Maximum number of entries.
        count_max: usize,
    },
}

/// A validator that returns the reason a value is invalid.
pub type Check = fn(&str) -> Result<(), String>;

/// The source of a field's value when the key is omitted.
#[derive(Debug, PartialEq, Eq)]
pub enum Default {
    /// The key is required. Holds an example value in TOML syntax.
    Required(&'static str),
    /// The value in [`crate::NodeConfig::new`].
    Fixed,
    /// Determined at startup. Holds a description of the value.
    Found(&'static str),
}

pub(super) const PATH: Kind = Kind::Text { form: "an absolute path", check: check_path };

/// Implements the `String` conversions that serde needs in terms of `FromStr` and `Display`.
macro_rules! as_text {
    ($($type:ty),*) => {$(
        impl TryFrom<String> for $type {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    )*};
}

pub(crate) use as_text;
