#![no_main]
//! See `weft_fuzz::weft_targets::docker_nftables`.

libfuzzer_sys::fuzz_target!(|input: &[u8]| weft_fuzz::weft_targets::docker_nftables(input));
