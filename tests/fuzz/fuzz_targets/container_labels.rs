#![no_main]
//! See `weft_fuzz::weft_targets::container_labels`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::weft_targets::container_labels(input));
