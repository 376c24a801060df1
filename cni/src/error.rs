//! CNI errors: a code, a message and details (CNI specification 1.1, "Error").

use serde::{Deserialize, Serialize};

use crate::result::Version;

/// An error code. The specification defines 1 to 99; 100 and above are specific to Weft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(pub u32);

impl Code {
    /// The configuration asks for a version of the specification that is not supported.
    pub const INCOMPATIBLE_VERSION: Self = Self(1);
    /// The configuration has a field, or a value of one, that is not supported. The message names both.
    pub const UNSUPPORTED_FIELD: Self = Self(2);
    /// The container is unknown or gone. The runtime need not clean up after it.
    pub const UNKNOWN_CONTAINER: Self = Self(3);
    /// Environment variables are missing or wrong. The message names all of them.
    pub const INVALID_ENVIRONMENT: Self = Self(4);
    /// Reading or writing failed.
    pub const IO_FAILURE: Self = Self(5);
    /// Something could not be decoded, such as the configuration on standard input.
    pub const DECODING_FAILURE: Self = Self(6);
    /// The configuration is not valid.
    pub const INVALID_CONFIG: Self = Self(7);
    /// A transient condition: the runtime should try again later.
    pub const TRY_AGAIN_LATER: Self = Self(11);
    /// STATUS: the plugin cannot serve ADD.
    pub const NOT_AVAILABLE: Self = Self(50);
    /// STATUS: as 50, and containers that exist may have limited connectivity.
    pub const LIMITED: Self = Self(51);
    /// Weft: an internal daemon error that no other code describes.
    pub const INTERNAL: Self = Self(100);
    /// Weft: the node's subnet has no free address.
    pub const EXHAUSTED: Self = Self(101);
    /// Weft: the pod's namespace or device could not be set up.
    pub const ATTACH_FAILED: Self = Self(102);
    /// Weft: CHECK found that the attachment differs from the result of ADD. See the details.
    pub const CHECK_FAILED: Self = Self(103);
    /// Weft: the delegated IPAM plugin failed.
    pub const DELEGATE_FAILED: Self = Self(105);
    /// Weft: a requested address is already allocated.
    pub const TAKEN: Self = Self(104);
}

/// An error returned to the runtime.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{msg}{}{details}", if details.is_empty() { "" } else { ": " })]
pub struct CniError {
    /// The error code.
    pub code: Code,
    /// One short sentence.
    pub msg: String,
    /// A longer description; may be empty.
    pub details: String,
}

impl CniError {
    /// Creates an error without details.
    pub fn new(code: Code, msg: impl Into<String>) -> Self {
        Self { code, msg: msg.into(), details: String::new() }
    }

    /// Adds details.
    #[must_use]
    pub fn with_details(mut self, details: impl Into<String>) -> Self {
        self.details = details.into();
        self
    }

    /// Returns the JSON object for standard output.
    pub fn to_json(&self, version: Version) -> serde_json::Value {
        let mut object = serde_json::json!({
            "cniVersion": version.as_str(),
            "code": self.code.0,
            "msg": self.msg,
        });
        if !self.details.is_empty() {
            object["details"] = self.details.clone().into();
        }
        object
    }
}

/// The version-independent encoding used between the daemon and the plugin.
#[derive(Serialize, Deserialize)]
struct Wire {
    code: u32,
    msg: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    details: String,
}

impl Serialize for CniError {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Wire { code: self.code.0, msg: self.msg.clone(), details: self.details.clone() }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CniError {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Wire { code, msg, details } = Wire::deserialize(deserializer)?;
        Ok(Self { code: Code(code), msg, details })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_matches_specification_example() {
        // CNI specification 1.1, "Error", example.
        let error = CniError::new(Code::INVALID_CONFIG, "Invalid Configuration")
            .with_details("Network 192.168.0.0/31 too small to allocate from.");
        assert_eq!(
            error.to_json(Version::V1_1_0),
            serde_json::json!({
                "cniVersion": "1.1.0",
                "code": 7,
                "msg": "Invalid Configuration",
                "details": "Network 192.168.0.0/31 too small to allocate from."
            })
        );
    }

    #[test]
    fn wire_format_round_trips() {
        let error = CniError::new(Code::EXHAUSTED, "no free address");
        let text = serde_json::to_string(&error).unwrap();
        assert_eq!(text, r#"{"code":101,"msg":"no free address"}"#);
        assert_eq!(serde_json::from_str::<CniError>(&text).unwrap(), error);
    }
}
