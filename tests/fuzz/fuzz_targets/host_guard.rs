#![no_main]
//! See `weft_fuzz::weft_targets::host_guard`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::weft_targets::host_guard(input));
