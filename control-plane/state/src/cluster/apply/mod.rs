//! Applies the commands about the cluster.

pub(crate) mod administrators;
pub(crate) mod authority;
pub(crate) mod drain;
pub(crate) mod idempotency;
pub(crate) mod kept_fences;
pub(crate) mod node_fences;
pub(crate) mod nodes;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod sign_ins;

use revoq_credentials::Refusal;

use super::key_rotation::{SUBJECT, SealingKeyId};
use super::query;
use crate::error::Error;
use crate::transaction::CommandTransaction;

/// Refuses bytes that were sealed just before a rotation, because their key is about to be erased. Every
/// command that stores sealed bytes must call this.
pub(crate) fn check_sealed(transaction: &CommandTransaction<'_>, sealed: &[u8]) -> Result<(), Error> {
    let current = query::sealing_keys(transaction)?.current;
    if current == SealingKeyId::FIRST || current == SealingKeyId::of(sealed) {
        return Ok(());
    }
    Err(Refusal::precondition(SUBJECT, "was rotated during the request", "repeat the request").into())
}
