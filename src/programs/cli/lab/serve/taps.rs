//! The taps of a test client.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use data_encoding::HEXLOWER;
use lab::{Namespace, Tap, TappedFrame};
use serde::Deserialize;
use serde_json::{Value, json};
use vswitch::mac::Mac;

const TAPS_MAX: usize = 256;

/// The longest wait for a frame, during which no other request is answered.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TapSpec {
    pub(super) place: String,
    pub(super) interface: String,
    /// Whether the test takes the part of the place's kernel.
    #[serde(default)]
    pub(super) exclusive: bool,
}

#[derive(Debug)]
pub(super) struct OpenTap {
    pub(super) spec: TapSpec,
    pub(super) tap: Tap,
}

#[derive(Debug, Default)]
pub(super) struct Taps {
    open: BTreeMap<u64, OpenTap>,
    last_id: u64,
}

impl Taps {
    pub(super) fn open(&mut self, namespace: Namespace, spec: TapSpec) -> Result<Value> {
        ensure!(self.open.len() < TAPS_MAX, "at most {TAPS_MAX} taps can be open");
        let mut tap = Tap::open(namespace, &spec.interface)?;
        if spec.exclusive {
            tap.mute_kernel()?;
        }

        self.last_id += 1;
        let answer = json!({
            "tap": self.last_id,
            "mac": tap.mac,
            "gateway_mac": Mac::ROUTER,
            "addresses": tap.addresses,
        });
        self.open.insert(self.last_id, OpenTap { spec, tap });
        Ok(answer)
    }

    pub(super) fn get(&self, id: u64) -> Result<&OpenTap> {
        self.open.get(&id).context("the tap is closed")
    }

    pub(super) fn read(&self, id: u64, timeout_us: u64) -> Result<Value> {
        let tap = &self.get(id)?.tap;
        let frames = tap.read(Duration::from_micros(timeout_us).min(WAIT_MAX))?;
        let frames = frames.iter().map(|TappedFrame { bytes, time }| {
            json!({ "frame": HEXLOWER.encode(bytes), "time_us": u64::try_from(time.as_micros()).ok() })
        });
        Ok(json!({ "frames": Vec::from_iter(frames), "lost": tap.take_lost()? }))
    }

    /// Returns whether it was open.
    pub(super) fn close(&mut self, id: u64) -> bool {
        self.open.remove(&id).is_some()
    }

    pub(super) fn close_all(&mut self) {
        self.open.clear();
    }
}
