//! Enforces the repository's rules: allowed dependencies, no I/O in sans-IO crates, function lengths, no
//! unfinished work, and documentation that matches the code.

mod conformance;
mod edges;
mod limits;
mod manual;
mod modules;
mod scripts;
mod sources;
mod text;

use std::path::PathBuf;

/// The root of the repository.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the workspace has a root")
}
