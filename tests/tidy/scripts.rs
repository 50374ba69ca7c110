//! Checks the repository's scripts.

use std::process::Command;

use crate::root;

/// Cargo passes the path of a binary to its tests in `CARGO_BIN_EXE_<name>`, and the name can contain dashes.
#[test]
fn the_rustc_wrapper_preserves_variables_with_dashes() {
    let mut wrapper = Command::new(root().join("deploy/rustc-wrapper"));
    let output = wrapper.env("WITH-DASH", "kept").arg("env").output().expect("bash is installed");
    let variables = String::from_utf8_lossy(&output.stdout);
    assert!(variables.lines().any(|line| line == "WITH-DASH=kept"), "{variables}");
}
