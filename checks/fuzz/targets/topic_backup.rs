//! Runs [`quorate_fuzz::topic_backup`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    quorate_fuzz::topic_backup::check(data);
});
