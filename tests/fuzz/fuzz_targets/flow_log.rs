#![no_main]
//! See `weft_fuzz::weft_targets::flow_log`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::weft_targets::flow_log(input));
