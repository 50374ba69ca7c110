//! Reissues a CRL when it is requested after a change, or in the second half of its validity.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use revoq_credentials::Revision;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::ACTOR;
use revoq_state::Operation;
use revoq_state::admission::publication::{StatusReader, last_change, latest_edition};
use revoq_state::revocation::{CrlEdition, NewCrlEdition};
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
    revision: Revision,
}

impl StatusPublisher {
    /// Returns the current CRL. Requests that arrive during a build share the next one.
    pub async fn crl(self: &Arc<Self>, id: AuthorityId) -> Result<SignedCrl, Error> {
        let (reader, _) = self.read(&id).await?;
        let (changed, latest) = (last_change(&reader)?, latest_edition(&reader, &id.0, &id.1)?);
        drop(reader);
        let cached = || {
            self.crls.lock().get(&id).filter(|SignedCrl { revision, edition, .. }| {
                *revision >= changed
                    && latest.is_none_or(|latest| edition.number >= latest.number)
                    && edition.is_fresh(self.cluster.state.clock.now())
            })
        };
        if let Some(crl) = cached() {
            return Ok(crl);
        }
        let turn = Arc::clone(&self.building).lock_owned().await;
        if let Some(crl) = cached() {
            return Ok(crl);
        }
        // The build outlives a client that gives up, so that its retry finds the result.
        let (publisher, (sender, built)) = (Arc::clone(self), oneshot::channel());
        self.tasks.spawn(async move {
            let started = Instant::now();
            let _ = sender.send(publisher.build(id).await);
            // Anonymous clients can therefore occupy at most half of one CPU.
            sleep(started.elapsed()).await;
            drop(turn);
        });
        built.await.map_err(|_| Error::Unavailable("this replica is shutting down".to_owned()))?
    }

    async fn build(&self, id: AuthorityId) -> Result<SignedCrl, Error> {
        // Without the feature, a later change would not invalidate the cached list.
        self.enable().await?;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(crl) = self.try_build(&id).await? {
                self.crls.lock().insert(id, crl.clone(), crl.der.len());
                return Ok(crl);
            }
        }
        Err(Error::Unavailable("other replicas are reissuing this CRL; try again".to_owned()))
    }

    /// Returns `None` if another replica committed an edition in the meantime.
    async fn try_build(&self, id: &AuthorityId) -> Result<Option<SignedCrl>, Error> {
        let (reader, authority) = self.read(id).await?;
        let (revision, previous) = (Revision(reader.applied()), latest_edition(&reader, &id.0, &id.1)?);
        let (state, signer, cached) =
            (self.cluster.state.clone(), self.signer.clone(), self.crls.lock().get(id));
        let crl = run_blocking(move || {
            let now = state.clock.now();
            let Some(entries) =
                StatusReader::new(&reader, &authority, now)?.entries(PUBLISHED_CRL_ENTRIES_MAX)?
            else {
                let (name, limit) = ("published_crl_entries_max", PUBLISHED_CRL_ENTRIES_MAX as u64);
                state.counts.state_limit(name);
                return Err(Error::Limit { name, limit, remedy: "use OCSP for this authority" });
            };
            let (edition, count) = (CrlEdition::for_entries(previous, &entries, now), entries.len());
            let der = match cached.filter(|cached| cached.edition == edition) {
                Some(unchanged) => unchanged.der,
                None => signer.sign_crl(&authority, &edition, entries)?.into(),
            };
            Ok(SignedCrl { der, edition, entries: count, revision })
        });
        let crl = crl.await?;
        if previous == Some(crl.edition) {
            return Ok(Some(crl));
        }
        let (tenant, authority) = id.clone();
        let new = NewCrlEdition { tenant, authority, previous, edition: crl.edition };
        let outcome = self.cluster.propose(ACTOR, Operation::PublishCrl(new)).await??;
        Ok((outcome.changed > 0).then_some(crl))
    }
}
