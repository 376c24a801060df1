#![no_main]
//! See `weft_fuzz::conf_targets::journal`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::conf_targets::journal(input));
