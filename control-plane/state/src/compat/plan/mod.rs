//! The reads that prepare commands about migrations and older formats.

mod precautions;

pub use precautions::{incomplete_certificates, precautions};
