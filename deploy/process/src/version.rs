//! Adds the git commit to the output of `--version`.

use std::io::Write as _;

use clap::error::ErrorKind;
#[doc(hidden)]
pub use git_version::git_version;

/// Expands to `REVOQ_COMMIT` if that is set at build time, else to the abbreviated hash of the checked-out
/// commit, or to `unknown` outside a git checkout.
///
/// The calling crate is rebuilt after every commit, so use this only in a `main.rs`. A build script would
/// rebuild the package's library too.
#[macro_export]
macro_rules! commit {
    () => {
        option_env!("REVOQ_COMMIT").filter(|commit| !commit.is_empty()).unwrap_or(
            $crate::version::git_version!(args = ["--always", "--exclude=*"], fallback = "unknown"),
        )
    };
}

/// Like [`clap::Error::exit`], but appends `commit` to the output of `--version`.
pub fn exit(error: &clap::Error, commit: &str) -> ! {
    if error.kind() != ErrorKind::DisplayVersion {
        error.exit();
    }
    // Like clap, ignore a closed pipe.
    let _ = writeln!(std::io::stdout(), "{} ({commit})", error.to_string().trim_end());
    std::process::exit(0)
}
