//! Configuration files of the releases.

use std::process::Command;

use conf::Settings;

use crate::frozen;
use crate::support::{assert_covers_json, fixture, json};

#[test]
fn every_key_parses_and_keeps_its_default() {
    let settings = conf::load_settings(&fixture("defaults.toml")).unwrap();
    assert_covers_json("", &json("defaults.json"), &serde_json::to_value(settings).unwrap());

    let minimal = conf::NodeConfig::new("fixture", Vec::new());
    let mut released = json("defaults.json");
    released.as_object_mut().unwrap().retain(|key, _| key != "network" && key != "seeds");
    assert_covers_json("", &released, &serde_json::to_value(minimal).unwrap());
}

#[test]
fn the_keys_of_0_1_1_parse_and_keep_their_defaults() {
    // The file of 0.1.0 leaves these keys at their defaults.
    for name in ["defaults.toml", "0.1.1/defaults.toml"] {
        let settings = serde_json::to_value(conf::load_settings(&fixture(name)).unwrap()).unwrap();
        assert_covers_json(name, &json("0.1.1/defaults.json"), &settings);
    }
}

#[test]
fn the_keys_of_0_1_2_parse_and_keep_their_defaults() {
    frozen::sample("defaults.toml", || {
        let example = conf::reference::full_example();
        let keys = example.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        String::from_iter(keys.map(|line| format!("{line}\n")))
    });
    // The file of 0.1.0 leaves the later keys at their defaults.
    for path in [frozen::path("defaults.toml"), fixture("defaults.toml")] {
        let settings = serde_json::to_value(conf::load_settings(&path).unwrap()).unwrap();
        frozen::assert_json("defaults.json", &settings);
    }
}

/// Covers the pools, the other spellings of keys and values, and the new forms of BGP routers.
#[test]
fn the_values_of_0_1_2_keep_their_meaning() {
    let settings = conf::load_settings(&frozen::path("weft.toml")).unwrap();
    frozen::assert_json("settings.json", &serde_json::to_value(settings).unwrap());
}

#[test]
fn former_json_loads_completely() {
    let released = json("former.json");
    let settings: Settings = serde_json::from_value(released.clone()).unwrap();
    assert_covers_json("", &released, &serde_json::to_value(&settings).unwrap());
    assert_eq!(settings, conf::load_settings(&fixture("weft.toml")).unwrap());
}

/// Also covers `weft daemon` and `--in-force`, which the help does not list.
#[test]
fn the_daemon_accepts_former_json() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command.args(["daemon", "--check", "--stand-by", "--config"]).arg(fixture("weft.toml"));
    let output = command.arg("--in-force").arg(fixture("former.json")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
