//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz segment`
#![no_main]

#[path = "../targets/mod.rs"]
#[expect(dead_code, reason = "each binary uses only one target")]
mod targets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    (targets::SEGMENT.run)(data);
});
