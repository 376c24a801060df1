//! Configuration files of the releases.

use std::process::Command;

use conf::NodeConfig;
use serde::Serialize;
use serde_json::{Value, json};

use crate::support::{assert_covers_file, assert_covers_json, fixture, json};

/// Returns the settings as JSON, with the releases' values for the defaults that have changed since.
/// Each of these has an upgrade step in the changelog.
fn as_released(settings: impl Serialize) -> Value {
    let changed = [
        ("/bgp/announce_pods", json!(true), json!(false)),
        ("/dns/autopath", json!(true), json!(false)),
        ("/encryption/mode", json!("off"), json!("auto")),
        ("/fast_path/mode", json!("off"), json!("auto")),
    ];

    let mut settings = json!(settings);
    for (pointer, released, current) in changed {
        if let Some(value) = settings.pointer_mut(pointer).filter(|value| **value == current) {
            *value = released;
        }
    }
    settings
}

#[test]
fn every_key_parses_and_keeps_its_default() {
    let settings = conf::load(&fixture("defaults.toml")).unwrap();
    assert_covers_json("", &json("defaults.json"), &serde_json::to_value(settings).unwrap());

    let minimal = NodeConfig::new("fixture", Vec::new());
    let mut released = json("defaults.json");
    released.as_object_mut().unwrap().retain(|key, _| key != "network" && key != "seeds");
    assert_covers_json("", &released, &as_released(minimal));
}

#[test]
fn the_keys_of_0_1_1_parse_and_keep_their_defaults() {
    // The file of 0.1.0 leaves these keys at their defaults.
    for name in ["defaults.toml", "0.1.1/defaults.toml"] {
        let settings = as_released(conf::load(&fixture(name)).unwrap());
        assert_covers_json(name, &json("0.1.1/defaults.json"), &settings);
    }
}

#[test]
fn the_keys_of_0_1_2_parse_and_keep_their_defaults() {
    // The file of 0.1.0 leaves the later keys at their defaults.
    for path in [fixture("0.1.2/defaults.toml"), fixture("defaults.toml")] {
        let settings = as_released(conf::load(&path).unwrap());
        assert_covers_file("0.1.2/defaults.json", &settings);
    }
}

/// Covers the pools, the other spellings of keys and values, and the new forms of BGP routers.
#[test]
fn the_values_of_0_1_2_keep_their_meaning() {
    let settings = conf::load(&fixture("0.1.2/weft.toml")).unwrap();
    assert_covers_file("0.1.2/settings.json", &as_released(settings));
}

#[test]
fn former_json_loads_completely() {
    let released = json("former.json");
    let settings: NodeConfig = serde_json::from_value(released.clone()).unwrap();
    assert_covers_json("", &released, &serde_json::to_value(&settings).unwrap());
    let loaded = conf::load(&fixture("weft.toml")).unwrap();
    assert_eq!(as_released(settings), as_released(loaded));
}

/// Also covers `weft daemon` and `--in-force`, which the help does not list.
#[test]
fn the_daemon_accepts_former_json() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["daemon", "--check", "--stand-by", "--config"]).arg(fixture("weft.toml"));
    let output = command.arg("--in-force").arg(fixture("former.json")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
