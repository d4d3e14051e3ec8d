//! Runs [`quorate_fuzz::key_stores::check_jks`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_fuzz::key_stores::check_jks(data));
