//! The audit log: a hash chain, so that changing, removing or reordering an entry is detectable.
//!
//! The hash of an entry is SHA-256 over these bytes, numbers big-endian:
//!
//! ```text
//!   "revoq-audit-1\n"                 14 bytes
//!   previous_hash                     32 bytes; the hash of the entry before, zeros for number 1
//!   number, revision, time            8 bytes each; time in milliseconds since the Unix epoch
//!   actor, action, subject,           each: length in bytes as 4 bytes, then UTF-8
//!   before, after, detail, outcome
//! ```
//!
//! The hash of the last entry is enough to verify all earlier entries.

use sha2::{Digest, Sha256};

use crate::Selector;
use crate::records::{AuditEntry, AuditHead, AuditTarget};

/// The domain separator for entry hashes.
const DOMAIN: &[u8] = b"revoq-audit-1\n";

/// The `previous_hash` of the first entry.
pub const GENESIS: [u8; 32] = [0; 32];

/// The action of an entry that records a pruning.
pub const PRUNE_ACTION: &str = "audit.prune";

/// The actor of commands that the control plane issues itself.
pub const CONTROL_PLANE_ACTOR: &str = "control-plane";

/// Precedes the name of a broker node in its actor. No administrator's name has a space.
pub const BROKER_ACTOR_PREFIX: &str = "broker ";

/// Whether an actor is a broker node.
pub fn is_broker_node(actor: &str) -> bool {
    actor.starts_with(BROKER_ACTOR_PREFIX)
}

/// The detail of the entry that records a pruning up to and including `last`. The text is frozen.
pub fn prune_detail(last: AuditHead) -> String {
    format!("up to entry {}, hash {}", last.number, hex::encode(last.hash))
}

impl From<&Selector> for AuditTarget {
    fn from(selector: &Selector) -> AuditTarget {
        match selector {
            Selector::Device { tenant, name } | Selector::DeviceTokens { tenant, name } => {
                AuditTarget::device(tenant, name)
            }
            _ => AuditTarget::tenant(selector.tenant()),
        }
    }
}

/// A break in the hash chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuditChainError {
    /// An entry is missing, repeated or moved.
    #[error("found entry {found} instead of entry {expected}: entries were removed, added or moved")]
    Number {
        /// The expected entry number.
        expected: u64,
        /// The actual entry number.
        found: u64,
    },
    /// An entry's `previous_hash` is not the hash of the previous entry.
    #[error("entry {number} does not chain to the previous entry: one of the two was replaced")]
    Chain {
        /// The entry number.
        number: u64,
    },
    /// An entry's hash does not match its fields.
    #[error("entry {number} was changed: its hash does not match its fields")]
    Hash {
        /// The entry number.
        number: u64,
    },
}

/// Verifies the hash chain one entry at a time, starting at entry 1 or at any later entry.
#[derive(Debug, Clone, Default)]
pub struct AuditChainVerifier {
    last: Option<(u64, [u8; 32])>,
}

impl AuditChainVerifier {
    /// Creates a verifier that can start at any entry.
    pub fn new() -> AuditChainVerifier {
        AuditChainVerifier::default()
    }

    /// Creates a verifier that starts after the given entry.
    pub fn after(number: u64, hash: [u8; 32]) -> AuditChainVerifier {
        AuditChainVerifier { last: Some((number, hash)) }
    }

    /// Verifies the next entry. An error leaves the verifier unchanged.
    pub fn check(&mut self, entry: &AuditEntry) -> Result<(), AuditChainError> {
        let number = entry.number;
        if let Some((last, _)) = self.last
            && number != last + 1
        {
            return Err(AuditChainError::Number { expected: last + 1, found: number });
        }
        let previous = match self.last {
            Some((_, hash)) => hash,
            None if number == 1 => GENESIS,
            None => entry.previous_hash,
        };
        if entry.previous_hash != previous {
            return Err(AuditChainError::Chain { number });
        }
        if entry.hash != hash(entry) {
            return Err(AuditChainError::Hash { number });
        }
        self.last = Some((number, entry.hash));
        Ok(())
    }

    /// The number and hash of the last verified entry.
    pub fn last(&self) -> Option<(u64, [u8; 32])> {
        self.last
    }
}

/// Verifies consecutive entries, starting at any entry number.
pub fn verify<'a>(entries: impl IntoIterator<Item = &'a AuditEntry>) -> Result<(), AuditChainError> {
    let mut verifier = AuditChainVerifier::new();
    entries.into_iter().try_for_each(|entry| verifier.check(entry))
}

/// The hash of an entry, from its fields and `previous_hash`.
pub fn hash(entry: &AuditEntry) -> [u8; 32] {
    let mut sha = Sha256::new();
    sha.update(DOMAIN);
    sha.update(entry.previous_hash);
    for number in [entry.number, entry.revision.0, entry.time.0] {
        sha.update(number.to_be_bytes());
    }
    let AuditEntry { actor, action, subject, before, after, detail, outcome, .. } = entry;
    for text in [actor, action, subject, before, after, detail, outcome] {
        let length = u32::try_from(text.len()).expect("entry fields are truncated when they are written");
        sha.update(length.to_be_bytes());
        sha.update(text.as_bytes());
    }
    sha.finalize().into()
}
