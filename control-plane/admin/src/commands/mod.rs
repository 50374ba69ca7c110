//! The arguments and implementation of each command.
pub mod arguments;
pub mod audit;
pub mod authorities;
pub mod certificates;
mod changed;
pub mod cluster;
mod compat;
pub mod completion;
pub mod context;
pub mod logins;
pub mod messages;
pub mod migrate;
mod pages;
pub mod policies;
pub mod revocation;
pub mod sessions;
pub mod tenants;
pub mod webhooks;
