//! The editions of a published CRL: its number and thisUpdate, which are committed through the log.

use minicbor::{Decode, Encode};
use revoq_credentials::{AuthorityName, Fingerprint, Millis, RevocationReason, Serial, TenantName};

/// The time from the thisUpdate of a CRL to its nextUpdate.
pub const CRL_VALIDITY_MS: u64 = 24 * 3_600_000;
/// How far thisUpdate may be backdated, to allow for relying parties whose clock is behind.
const CRL_BACKDATED_MS: u64 = 5 * 60_000;

/// When and why a certificate stopped being valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode)]
pub struct Revocation {
    /// When the denial began. If that was not recorded, when the certificate was issued.
    #[n(0)]
    pub time: Millis,
    /// [`RevocationReason::CertificateHold`] exactly if the denial can be lifted.
    #[n(1)]
    pub reason: RevocationReason,
}

/// The header of a published CRL. It is committed so that a number has the same entries on every replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CrlEdition {
    /// The CRL number. It follows the time in milliseconds, so it also rises after a restore.
    #[n(0)]
    pub number: u64,
    /// The thisUpdate time, in whole seconds.
    #[n(1)]
    pub this_update: Millis,
    /// Identifies the entries.
    #[n(2)]
    digest: Fingerprint,
}

impl CrlEdition {
    /// Returns `latest` if it is young enough and has these entries, and otherwise its successor.
    pub fn for_entries(
        latest: Option<CrlEdition>,
        entries: &[(Serial, Revocation)],
        age: CrlAge,
        now: Millis,
    ) -> CrlEdition {
        let digest = Fingerprint::of(&revoq_rows::encode(&entries));
        latest.filter(|latest| latest.digest == digest && latest.is_within(age, now)).unwrap_or_else(|| {
            let revocations = entries.iter().map(|(_, revocation)| revocation.time);
            let earlier = revocations.chain(latest.map(|latest| latest.this_update));
            let this_update = earlier.fold(now.minus(CRL_BACKDATED_MS), Millis::max).min(now);
            CrlEdition {
                number: now.0.max(latest.map_or(0, |latest| latest.number + 1)),
                this_update: Millis(this_update.0 / 1_000 * 1_000),
                digest,
            }
        })
    }

    /// The nextUpdate time.
    pub fn next_update(&self) -> Millis {
        self.this_update.plus(CRL_VALIDITY_MS)
    }

    /// Whether the edition is at most this old.
    pub fn is_within(&self, age: CrlAge, now: Millis) -> bool {
        let end = match age {
            CrlAge::Fresh => self.this_update.plus(CRL_VALIDITY_MS / 2),
            CrlAge::Valid => self.next_update(),
        };
        (self.this_update..end).contains(&now)
    }
}

/// How old an edition with unchanged entries may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrlAge {
    /// In the first half of its validity period.
    Fresh,
    /// Before its nextUpdate.
    Valid,
}

/// Records a new edition, unless another one was recorded after the proposer read the entries. A higher number
/// therefore never has an older state.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewCrlEdition {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The issuing authority.
    #[n(1)]
    pub authority: AuthorityName,
    /// The latest edition in the state that the entries were read from.
    #[n(2)]
    pub previous: Option<CrlEdition>,
    /// The new edition.
    #[n(3)]
    pub edition: CrlEdition,
}

/// The times before which an external certificate must not have been issued, to be registered on first use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Cutoff {
    /// The [key id](revoq_credentials::x509::key_id) of a CA on the certificate's path, or `None` for any.
    #[n(0)]
    pub(crate) authority: Option<Fingerprint>,
    #[n(1)]
    pub(crate) revoked: Option<Millis>,
    #[n(2)]
    pub(crate) suspended: Option<Millis>,
}
