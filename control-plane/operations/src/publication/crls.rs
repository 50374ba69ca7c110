//! Reissues a CRL when it is requested after a change, or in the second half of its validity.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use revoq_consensus::StateReader;
use revoq_credentials::{Authority, Revision};
use revoq_pki::signer::{Unsigned, unsigned_crl};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::ACTOR;
use revoq_replica::signer::AuthorityKey;
use revoq_replica::state::CredentialState;
use revoq_state::admission::publication::{StatusReader, last_change, latest_edition};
use revoq_state::revocation::{CrlAge, CrlEdition, NewCrlEdition};
use revoq_state::{ExternalKeyStep, Operation, query};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{AuthorityId, StatusPublisher};

/// The maximum number of entries in a CRL. Beyond it, requests get HTTP 503, and OCSP keeps working. A CRL
/// above 4 MiB is served only by the listener, and not through gRPC or REST.
const PUBLISHED_CRL_ENTRIES_MAX: usize = 1_000_000; // limit: publication
/// How often a build is attempted while other replicas commit their editions first.
const ATTEMPTS_MAX: usize = 5;

/// A CRL of an issuing authority.
#[derive(Clone)]
pub struct SignedCrl {
    pub der: Bytes,
    pub(crate) edition: CrlEdition,
    pub(crate) entries: usize,
    /// The revision at which the entries were read.
    pub(super) revision: Revision,
}

/// An edition whose entries have been read.
struct CrlDraft {
    previous: Option<CrlEdition>,
    edition: CrlEdition,
    entries: usize,
    revision: Revision,
    has_external_key: bool,
    content: CrlContent,
}

enum CrlContent {
    Signed(Bytes),
    Unsigned(Box<Unsigned>, AuthorityKey),
}

impl StatusPublisher {
    /// Returns the current CRL. Requests that arrive during a build share the next one.
    pub async fn crl(self: &Arc<Self>, id: AuthorityId) -> Result<SignedCrl, Error> {
        self.crl_within(id, None).await
    }

    /// Without an `age`, an unchanged CRL of an external key is returned for as long as it is valid.
    pub(super) async fn crl_within(
        self: &Arc<Self>,
        id: AuthorityId,
        age: Option<CrlAge>,
    ) -> Result<SignedCrl, Error> {
        let (reader, _) = self.read(&id).await?;
        let changed = last_change(&reader)?;
        let latest = latest_edition(&reader, &id.0, &id.1)?;
        let has_external_key = query::external_key(&reader, &id.0, &id.1)?.is_some();
        drop(reader);
        let age = age.unwrap_or(if has_external_key { CrlAge::Valid } else { CrlAge::Fresh });
        let cached = || {
            self.crls.lock().get(&id).filter(|SignedCrl { revision, edition, .. }| {
                *revision >= changed
                    && latest.is_none_or(|latest| edition.number >= latest.number)
                    && edition.is_within(age, self.cluster.state.clock.now())
            })
        };
        if let Some(crl) = cached() {
            return Ok(crl);
        }
        let turn = self.building.of(&id).lock_owned().await;
        if let Some(crl) = cached() {
            return Ok(crl);
        }
        // The build outlives a client that gives up, so that its retry finds the result.
        let publisher = Arc::clone(self);
        let (sender, built) = oneshot::channel();
        self.tasks.spawn(async move {
            let _ = sender.send(publisher.build(id, age).await);
            drop(turn);
        });
        built.await.map_err(|_| Error::Unavailable("this replica is shutting down".to_owned()))?
    }

    async fn build(&self, id: AuthorityId, age: CrlAge) -> Result<SignedCrl, Error> {
        // Without the feature, a later change would not invalidate the cached list.
        self.enable().await?;
        for _ in 0..ATTEMPTS_MAX {
            let draft = self.draft(&id, age).await?;
            if let Some(crl) = self.sign_and_commit(&id, draft).await? {
                self.crls.lock().insert(id, crl.clone(), crl.der.len());
                return Ok(crl);
            }
        }
        Err(Error::Unavailable("other replicas are reissuing this CRL; try again".to_owned()))
    }

    async fn draft(&self, id: &AuthorityId, age: CrlAge) -> Result<CrlDraft, Error> {
        let turn = Arc::clone(&self.reading).lock_owned().await;
        let started = Instant::now();
        let (reader, authority) = self.read(id).await?;
        let state = self.cluster.state.clone();
        let cached = self.crls.lock().get(id);
        let draft = run_blocking(move || CrlDraft::read(&state, &reader, &authority, cached, age)).await;
        // Anonymous clients can therefore occupy at most half of one CPU.
        let pause = sleep(started.elapsed());
        self.tasks.spawn(async move {
            pause.await;
            drop(turn);
        });
        draft
    }

    /// Returns `None` if another replica committed an edition in the meantime.
    async fn sign_and_commit(&self, id: &AuthorityId, draft: CrlDraft) -> Result<Option<SignedCrl>, Error> {
        let CrlDraft { previous, edition, entries, revision, has_external_key, content } = draft;
        let (der, signature) = match content {
            CrlContent::Signed(der) => (der, None),
            CrlContent::Unsigned(unsigned, key) => {
                let signature = self.cluster.signer.sign(&key, &unsigned.digest).await?;
                (unsigned.with_signature(&signature)?.into(), Some(signature))
            }
        };
        let crl = SignedCrl { der, edition, entries, revision };
        let (tenant, authority) = id.clone();
        let new = NewCrlEdition { tenant, authority, previous, edition };
        let operation = match signature.filter(|_| has_external_key) {
            Some(signature) => Operation::ExternalKey(ExternalKeyStep::Crl(new, signature.into())),
            None if previous == Some(edition) => return Ok(Some(crl)),
            None => Operation::PublishCrl(new),
        };
        let outcome = self.cluster.propose(ACTOR, operation).await??;
        Ok((outcome.changed > 0).then_some(crl))
    }
}

impl CrlDraft {
    fn read(
        state: &CredentialState,
        reader: &StateReader,
        authority: &Authority,
        cached: Option<SignedCrl>,
        age: CrlAge,
    ) -> Result<CrlDraft, Error> {
        let now = state.clock.now();
        let Some(entries) = StatusReader::new(reader, authority, now)?.entries(PUBLISHED_CRL_ENTRIES_MAX)?
        else {
            let name = "published_crl_entries_max";
            state.counts.state_limit(name);
            let limit = PUBLISHED_CRL_ENTRIES_MAX as u64;
            return Err(Error::Limit { name, limit, remedy: "use OCSP for this authority" });
        };
        let previous = latest_edition(reader, &authority.tenant, &authority.name)?;
        let edition = CrlEdition::for_entries(previous, &entries, age, now);
        let count = entries.len();
        let external = query::external_key(reader, &authority.tenant, &authority.name)?;
        let content = match cached.filter(|cached| cached.edition == edition) {
            Some(unchanged) => CrlContent::Signed(unchanged.der),
            None => {
                let unsigned = unsigned_crl(authority, &edition, entries)?;
                let stored = external.as_ref().and_then(|row| row.crl_signature.as_ref());
                match stored.filter(|signature| unsigned.digest.is_signed_by(signature)) {
                    Some(signature) => CrlContent::Signed(unsigned.with_signature(signature)?.into()),
                    None => CrlContent::Unsigned(Box::new(unsigned), AuthorityKey::of(reader, authority)?),
                }
            }
        };
        let revision = Revision(reader.applied());
        Ok(CrlDraft {
            previous,
            edition,
            entries: count,
            revision,
            has_external_key: external.is_some(),
            content,
        })
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Fingerprint, Millis, RevocationReason, Serial, Status, TenantName};
    use revoq_state::revocation::Revocation;

    use super::*;

    #[test]
    fn encoding_a_crl_is_linear_in_its_entries() {
        let now = Millis(1_800_000_000_000);
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let der =
            params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a CA").der().to_vec();
        let authority = Authority {
            tenant: TenantName::default(),
            name: "ca".parse().expect("a name"),
            status: Status::ACTIVE,
            fingerprint: Fingerprint::of(&der),
            der,
            not_before: now,
            not_after: now,
            created: now,
            sealed_key: None,
            first_use: None,
            changed: None,
            issuers: None,
        };
        let cost = |count: u32| {
            let revocation = Revocation { time: now, reason: RevocationReason::KeyCompromise };
            let serial =
                |number: u32| Serial::from_bytes(&(0x0100_0000 + number).to_be_bytes()).expect("a serial");
            let entries: Vec<_> = (0..count).map(|number| (serial(number), revocation)).collect();
            let used = allocation_counter::measure(|| {
                let edition = CrlEdition::for_entries(None, &entries, CrlAge::Fresh, now);
                unsigned_crl(&authority, &edition, entries).expect("a CRL");
            });
            used.count_total
        };
        assert!(cost(1_000) <= 15 * cost(100));
    }
}
