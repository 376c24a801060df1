//! Weft's configuration file, the cluster model, and the sources that populate the model.
//!
//! - [`Settings`] is the validated form of `weft.toml`.
//! - [`cluster`] models Kubernetes objects such as Services and network policies.
//! - [`source`] reads those objects from a manifest directory or an API server.
//!
//! The configuration file is loaded in four steps:
//!
//! 1. [`load`] reads the file, and `document` parses it into values with line numbers.
//! 2. `document` checks the values against [`schema`] for unknown keys, wrong types and
//!    out-of-range values. An invalid field is removed and validation continues.
//! 3. The remaining fields become a [`NodeConfig`], which `relations` checks for conflicts.
//! 4. All errors are returned together as [`Errors`], in line order.
//!
//! [mod@reference] generates `docs/configuration.md` and `conf/examples/full.toml` from the same
//! schema, which keeps the documentation in sync with the parser.

mod error;
mod node;

use std::path::Path;

pub use error::{Errors, Problem};
pub use node::sections::advertise::AdvertiseConfig;
pub use node::sections::bgp::{BgpConfig, BgpRouter, Community};
pub use node::sections::dns::{DnsConfig, DomainName, PodRecords, StaticRecord, Stub, Upstream};
pub use node::sections::dns_recursion::DnsRecursionConfig;
pub use node::sections::domain_policy::DomainPolicyConfig;
pub use node::sections::encryption::{EncryptionConfig, EncryptionMode};
pub use node::sections::fast_path::{Bypass, FastPathConfig, FastPathMode};
pub use node::sections::firewall::FirewallConfig;
pub use node::sections::flow_log::FlowLogConfig;
pub use node::sections::host::HostConfig;
pub use node::sections::ipam::IpamConfig;
pub use node::sections::link_local::LinkLocalConfig;
pub use node::sections::links::LinksConfig;
pub use node::sections::log::{LogConfig, LogLevel};
pub use node::sections::manifests::ManifestsConfig;
pub use node::sections::metrics::{MetricsConfig, MetricsListen};
pub use node::sections::node_ports::NodePortsConfig;
pub use node::sections::objects::{ApiServer, ObjectSource, ObjectsConfig, PodCidrs};
pub use node::sections::paths::PathsConfig;
pub use node::sections::peers::{PeersConfig, StaticPeer};
pub use node::sections::policy::PolicyConfig;
pub use node::sections::reclaim::ReclaimConfig;
pub use node::sections::routing::RoutingConfig;
pub use node::sections::segments::SegmentsConfig;
pub use node::sections::services::{Balancing, PortRange, ServicesConfig};
pub use node::sections::sites::{NatMode, SitesConfig};
pub use node::sections::testing::TestingConfig;
pub use node::sections::top::{NodeName, Seed};
pub use node::sections::underlay::UnderlayConfig;
pub use node::settings::Settings;
pub use node::{NodeConfig, reference, schema};
#[doc(inline)]
pub use objects::{cluster, source, text};

/// Default path of the configuration file.
pub const DEFAULT_PATH: &str = "/etc/weft/weft.toml";

/// The UDP and TCP port of DNS.
pub const DNS_PORT: u16 = 53;

/// Maximum size of the configuration file, in bytes. A file with every field set and commented is
/// below 20 kB.
pub const FILE_LEN_MAX: u64 = 1 << 20;

/// Reads and validates a configuration file.
///
/// # Errors
/// Returns every error in the file.
pub fn load_settings(path: &Path) -> Result<Settings, Errors> {
    let text = read(path).map_err(|problem| Errors::new(path, vec![problem]))?;
    parse_settings(path, &text)
}

/// Validates the text of a configuration file. `path` is used only in messages.
///
/// # Errors
/// Returns every error in the text.
pub fn parse_settings(path: &Path, text: &str) -> Result<Settings, Errors> {
    node::document::parse(text).map_err(|problems| Errors::new(path, problems))
}

/// Like [`load_settings`], but derives the defaults that depend on this machine.
///
/// # Errors
/// Returns every error in the file.
pub fn load_for_this_machine(path: &Path) -> Result<Settings, Errors> {
    let text = read(path).map_err(|problem| Errors::new(path, vec![problem]))?;
    // This is the lower of the CPU affinity and the cgroup's CPU quota.
    let cpus = std::thread::available_parallelism().ok();
    node::document::parse_for(&text, cpus).map_err(|problems| Errors::new(path, problems))
}

/// Like [`load_settings`], but returns only the core sections.
///
/// # Errors
/// Returns every error in the file.
pub fn load(path: &Path) -> Result<NodeConfig, Errors> {
    load_settings(path).map(|settings| settings.node)
}

/// Like [`parse_settings`], but returns only the core sections.
///
/// # Errors
/// Returns every error in the text.
pub fn parse(path: &Path, text: &str) -> Result<NodeConfig, Errors> {
    parse_settings(path, text).map(|settings| settings.node)
}

/// Reads the text of a configuration file, without validating it.
///
/// # Errors
/// Fails if the file is unreadable, too long or not text.
pub fn read_text(path: &Path) -> Result<String, Errors> {
    read(path).map_err(|problem| Errors::new(path, vec![problem]))
}

fn read(path: &Path) -> Result<String, Problem> {
    use std::io::{ErrorKind, Read as _};

    let unreadable = |error: std::io::Error| {
        let fix = if error.kind() == ErrorKind::NotFound {
            format!("create it; {}", schema::TWO_LINES)
        } else if error.kind() == ErrorKind::PermissionDenied {
            "run as root, or grant this user read access".into()
        } else {
            "give the path of a readable file with --config".into()
        };
        Problem::of_file("cannot be read", error.to_string(), fix)
    };
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    // `take` also limits devices and pipes, whose length is not known in advance.
    file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if u64::try_from(bytes.len()).unwrap_or(u64::MAX) > FILE_LEN_MAX {
        return Err(Problem::of_file(
            "is too long",
            format!("the size limit is {FILE_LEN_MAX} bytes"),
            "check that this is the right file",
        ));
    }
    text::decode(&bytes).map_err(|text::InvalidText { line, encoding, .. }| {
        let what = format!("is not {encoding}");
        Problem::at(line, what, "this line contains invalid bytes", "save the file as UTF-8")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(bytes: &[u8]) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weft.toml");
        std::fs::write(&path, bytes).unwrap();
        let text = load(&path).unwrap_err().to_string();
        text.replace(folder.path().to_str().unwrap(), "")
    }

    #[test]
    fn missing_file_suggests_minimal_config() {
        let text = load(Path::new("/nonexistent/weft.toml")).unwrap_err().to_string();
        assert!(text.starts_with("/nonexistent/weft.toml: cannot be read, No such file"), "{text}");
        assert!(text.contains("network = \"prod\""), "{text}");
    }

    #[test]
    fn rejects_directory() {
        let folder = tempfile::tempdir().unwrap();
        let text = load(folder.path()).unwrap_err().to_string();
        assert!(text.contains("cannot be read, Is a directory"), "{text}");
    }

    #[test]
    fn invalid_utf8_reports_line() {
        let text = error_of(b"network = \"prod\"\nseeds = []\n# caf\xe9\n");
        assert!(text.starts_with("/weft.toml:3: is not UTF-8"), "{text}");
    }

    #[test]
    fn rejects_oversized_file() {
        let text = error_of(&vec![b'#'; usize::try_from(FILE_LEN_MAX).unwrap() + 1]);
        assert!(text.starts_with("/weft.toml: is too long"), "{text}");
        let text = load(Path::new("/dev/zero")).unwrap_err().to_string();
        assert!(text.contains("is too long"), "{text}");
    }

    #[test]
    fn parses_minimal_config() {
        let text = "network = \"prod\"\nseeds = [\"192.168.10.11\"]\n";
        let config = parse(Path::new("weft.toml"), text).unwrap();
        assert_eq!(config.network, "prod");
        assert_eq!(config.seed_endpoints().collect::<Vec<_>>(), [("192.168.10.11", 7946)]);
    }
}
