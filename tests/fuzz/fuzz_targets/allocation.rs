#![no_main]
//! See `weft_fuzz::conf_targets::allocation`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::conf_targets::allocation(input));
