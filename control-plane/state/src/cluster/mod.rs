//! The cluster itself: nodes, administrators, settings, keys, fences, time and recovery.

pub(crate) mod apply;
pub mod authority;
mod command;
mod idempotency;
mod kept_fence;
pub mod key_rotation;
pub(crate) mod keys;
pub(crate) mod query;
mod rows;
mod sign_in;
pub mod time;

pub use command::{
    ControlSettingChange, EventSettingChange, MessageAccessChange, NewNode, SettingChange, SwitchChange,
};
pub use idempotency::IdempotentRequest;
pub use kept_fence::{FenceEnd, KeptFence, KeptFenceNode, StoredFenceRange};
pub use rows::{Cluster, JoinToken, Seat};
pub(crate) use rows::{EventSettingRow, audit_credential_label};
pub use sign_in::SignInStep;
