#![no_main]
//! See `weft_fuzz::weft_targets::input_rules`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::weft_targets::input_rules(input));
