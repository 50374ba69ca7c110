//! Configuration loading, logging, signals and version output, shared by the binaries.

pub mod config;
pub mod logging;
pub mod signals;
pub mod version;
