//! Configuration loading, logging and version output, shared by the binaries.

pub mod config;
pub mod logging;
pub mod version;
