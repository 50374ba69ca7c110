//! Logging and version output, shared by the binaries.

pub mod logging;
pub mod version;
