//! Runs the target that `REVOQ_FUZZ_TARGET` names under libFuzzer. `tests/explore` builds and starts it.
#![no_main]

#[path = "../targets/mod.rs"]
#[expect(dead_code, reason = "libFuzzer measures the coverage itself")]
mod targets;

use std::sync::LazyLock;

static TARGET: LazyLock<&targets::FuzzTarget> =
    LazyLock::new(|| targets::named(&std::env::var("REVOQ_FUZZ_TARGET").unwrap_or_default()));

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    (TARGET.run)(data);
});
