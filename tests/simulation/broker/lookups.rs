//! The cache for certificates without an authority, which are looked up on first use. Models
//! `access/lookup/mod.rs` of broker-node/broker.

use std::collections::BTreeMap;

use revoq_credentials::Fingerprint;

use crate::packet::Found;

/// How long a result is cached, in milliseconds of the boot clock.
const KEPT_MS: u64 = 300_000;
/// How long a "not registered" result is cached.
const KEPT_UNKNOWN_MS: u64 = 5_000;

/// Cached lookup results, each with its expiry time.
#[derive(Debug, Default)]
pub(super) struct LookUps {
    answers: BTreeMap<Fingerprint, (Found, u64)>,
    /// Incremented when an event invalidates the cached result for a certificate.
    voids: BTreeMap<Fingerprint, u64>,
    all_voids: u64,
    /// The calls in flight, each with the ID of the connection attempt that made it.
    pub(super) calls: BTreeMap<u64, u64>,
}

impl LookUps {
    pub(super) fn find(&self, fingerprint: &Fingerprint, now: u64) -> Option<Found> {
        self.answers.get(fingerprint).filter(|(_, until)| now < *until).map(|(found, _)| found.clone())
    }

    /// Returns a certificate's invalidation count. A result must not be cached if the count changed during
    /// the lookup.
    pub(super) fn voids(&self, fingerprint: &Fingerprint) -> u64 {
        self.voids.get(fingerprint).copied().unwrap_or(0) + self.all_voids
    }

    pub(super) fn keep(&mut self, fingerprint: Fingerprint, found: &Found, now: u64, asked: u64) {
        let kept = if *found == Found::Unknown { KEPT_UNKNOWN_MS } else { KEPT_MS };
        if self.voids(&fingerprint) == asked {
            self.answers.insert(fingerprint, (found.clone(), now + kept));
        }
    }

    pub(super) fn void(&mut self, fingerprint: Fingerprint) {
        *self.voids.entry(fingerprint).or_default() += 1;
        self.answers.remove(&fingerprint);
    }

    pub(super) fn void_all(&mut self) {
        self.all_voids += 1;
        self.answers.clear();
    }
}
