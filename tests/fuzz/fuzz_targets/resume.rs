#![no_main]
//! See `weft_fuzz::vswitch_targets::resume`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::vswitch_targets::resume(input));
