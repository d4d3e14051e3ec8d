//! Runs [`quorate_fuzz::sasl`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_fuzz::sasl::check(data));
