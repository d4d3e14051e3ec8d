//! Runs [`quorate_fuzz::rpc`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_fuzz::rpc::check(data));
