//! Checks the repository's scripts.

use std::os::unix::fs::symlink;
use std::process::{Command, Output};

use crate::root;

/// Cargo passes the path of a binary to its tests in `CARGO_BIN_EXE_<name>`, and the name can contain dashes.
#[test]
fn the_rustc_wrapper_preserves_variables_with_dashes() {
    let mut wrapper = Command::new(root().join("deploy/rustc-wrapper"));
    wrapper.env_remove("REVOQ_RUSTC_WRAPPER");
    let output = wrapper.env("WITH-DASH", "kept").arg("env").output().expect("bash is installed");
    let variables = String::from_utf8_lossy(&output.stdout);
    assert!(variables.lines().any(|line| line == "WITH-DASH=kept"), "{variables}");
}

#[test]
fn the_rustc_wrapper_leaves_only_ordinary_tests_unoptimized() {
    for (name, flags, is_optimized) in [
        ("revoq_broker", "-C debug-assertions=on --test", false),
        ("revoq_broker", "-C debug-assertions=on", true),
        ("revoq_broker", "--test", true),
        ("simulation", "-C debug-assertions=on --test", true),
    ] {
        let mut wrapper = Command::new(root().join("deploy/rustc-wrapper"));
        wrapper.env("CARGO_CRATE_NAME", name).env_remove("REVOQ_RUSTC_WRAPPER");
        wrapper.args(["echo", "-C", "opt-level=2"]).args(flags.split(' '));
        let output = wrapper.output().expect("bash is installed");
        let passed = String::from_utf8_lossy(&output.stdout);
        assert!(passed.contains(flags) && passed.contains("opt-level=0") != is_optimized, "{name}: {passed}");
    }
}

/// Runs `script` after the set-up scripts, with only these commands in `PATH`. The commands do nothing.
fn with_commands(commands: &[&str], script: &str) -> Output {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for command in commands {
        symlink("/bin/true", directory.path().join(command)).expect("the link is new");
    }
    let script = format!("set -euo pipefail; . deploy/setup.sh; . tests/setup.sh; PATH=$0; {script}");
    let mut bash = Command::new("bash");
    bash.env_remove("REVOQ_SKIPPED").env_remove("REVOQ_REQUIRE_TOOLS").current_dir(root());
    bash.args(["-c", &script]).arg(directory.path()).output().expect("bash is installed")
}

#[test]
fn installed_tools_are_found_without_a_package_manager() {
    let done =
        with_commands(&["mosquitto_pub", "mosquitto_sub", "xz"], "packages mosquitto-clients xz-utils");
    assert!(done.status.success() && done.stdout.is_empty(), "{done:?}");
}

#[test]
fn missing_tools_are_named_with_the_command_that_installs_them() {
    for (manager, advice) in [
        ("dnf", "dnf install gcc-c++ mosquitto)"),
        ("pacman", "pacman -S --needed gcc mosquitto)"),
        ("zypper", "g++ mosquitto mosquitto-clients (Debian's names"),
    ] {
        let script = "packages g++ mosquitto mosquitto-clients xz-utils";
        let done = with_commands(&[manager, "mosquitto_pub", "xz"], script);
        assert!(!done.status.success() && String::from_utf8_lossy(&done.stderr).contains(advice), "{done:?}");
    }
}

#[test]
fn a_missing_optional_tool_is_reported_and_fails_only_in_ci() {
    let script = "has_tools_for example haproxy || echo continued";
    let done = with_commands(&["dnf"], script);
    let report = "skipped: example needs haproxy (as root, run: dnf install haproxy)\ncontinued";
    assert!(String::from_utf8_lossy(&done.stdout).contains(report), "{done:?}");
    let done = with_commands(&["dnf"], &format!("REVOQ_REQUIRE_TOOLS=1; {script}"));
    assert!(!done.status.success() && done.stdout.is_empty(), "{done:?}");
}
