//! Runs [`quorate_fuzz::log`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_fuzz::log::check(data));
