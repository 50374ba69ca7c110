//! Applies the commands about the cluster.

pub(crate) mod administrators;
pub(crate) mod authority;
pub(crate) mod drain;
pub(crate) mod idempotency;
pub(crate) mod kept_fences;
pub(crate) mod key_rotation;
mod lossless;
pub(crate) mod node_fences;
pub(crate) mod nodes;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod settings;
pub(crate) mod sign_ins;
