//! Benchmarks of message delivery.

pub(crate) mod bridge;
pub(crate) mod commands;
pub(crate) mod mesh;
pub(crate) mod messages;
pub(crate) mod persistent;
pub(crate) mod publishers;
pub(crate) mod scale;
pub(crate) mod sessions;
pub(crate) mod suite;
pub(crate) mod tenants;
pub(crate) mod traffic;
pub(crate) mod webhooks;
