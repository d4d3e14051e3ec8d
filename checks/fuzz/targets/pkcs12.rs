//! Runs [`quorate_fuzz::key_stores::check_pkcs12`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_fuzz::key_stores::check_pkcs12(data));
