#![no_main]
//! See `weft_fuzz::overlay_targets::saved_pods`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::overlay_targets::saved_pods(input));
