//! Driver: the leader has external keys sign their CRLs and OCSP responders before anyone requests them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_credentials::{Feature, Revision};
use revoq_pki::signer::responder::{self, UnsignedResponder};
use revoq_replica::Error;
use revoq_replica::cluster::ACTOR;
use revoq_replica::signer::AuthorityKey;
use revoq_state::admission::publication::last_change;
use revoq_state::authorities::NewResponder;
use revoq_state::revocation::{CrlAge, CrlEdition};
use revoq_state::{ExternalKeyStep, Operation, query};
use tokio::time::sleep;
use tracing::debug;

use super::{AuthorityId, StatusPublisher};

const INTERVAL: Duration = Duration::from_secs(2);

/// The latest CRL that was signed ahead. The cache may have evicted it.
#[derive(Clone, Copy)]
struct Published {
    revision: Revision,
    edition: CrlEdition,
}

impl StatusPublisher {
    /// Never returns.
    pub(super) async fn sign_ahead(self: Arc<Self>) {
        let state = &self.cluster.state;
        let mut published = BTreeMap::new();
        loop {
            sleep(INTERVAL).await;
            if !state.group.leadership().borrow().is_leader || !state.is_in_use(Feature::PublishedRevocation)
            {
                continue;
            }
            let keys = state.stale_read().and_then(|reader| Ok(query::external_keys(&reader)?));
            let each = keys.unwrap_or_default().into_iter().map(|row| {
                let id = (row.tenant, row.authority);
                let earlier = published.get(&id).copied();
                let publisher = &self;
                async move {
                    publisher.prepare_responder(&id).await;
                    let crl = publisher.prepare_crl(&id, earlier).await;
                    let crl = crl.inspect_err(|error| debug!(%error, "cannot sign a CRL ahead"));
                    crl.ok().map(|crl| (id, crl))
                }
            });
            published = join_all(each).await.into_iter().flatten().collect();
        }
    }

    async fn prepare_crl(
        self: &Arc<Self>,
        id: &AuthorityId,
        earlier: Option<Published>,
    ) -> Result<Published, Error> {
        let state = &self.cluster.state;
        let changed = last_change(&state.stale_read()?)?;
        let is_current = |crl: &Published| {
            crl.revision >= changed && crl.edition.is_within(CrlAge::Fresh, state.clock.now())
        };
        if let Some(current) = earlier.filter(is_current) {
            return Ok(current);
        }
        let crl = self.crl_within(id.clone(), Some(CrlAge::Fresh)).await?;
        Ok(Published { revision: crl.revision, edition: crl.edition })
    }

    /// Gives an authority with an external key a new OCSP responder, if that is due. The leader repeats a failure.
    pub(crate) async fn prepare_responder(&self, id: &AuthorityId) {
        if let Err(error) = self.renew_responder(id).await {
            debug!(%error, "cannot renew an OCSP responder");
        }
    }

    async fn renew_responder(&self, id: &AuthorityId) -> Result<(), Error> {
        let signer = &self.cluster.signer;
        let now = self.cluster.state.clock.now();
        let reader = self.cluster.state.stale_read()?;
        let row = query::external_key(&reader, &id.0, &id.1)?;
        let is_due =
            row.is_some_and(|row| row.responder.is_none_or(|current| responder::is_due(&current, now)));
        let authority = query::authority(&reader, &id.0, &id.1)?;
        let Some(authority) = authority.filter(|of| is_due && (of.not_before..of.not_after).contains(&now))
        else {
            return Ok(());
        };
        let authority_key = AuthorityKey::of(&reader, &authority)?;
        drop(reader);
        let key = signer.sealed.new_key()?;
        let responder = UnsignedResponder::new(&authority, &key.public, now)?;
        let certificate =
            responder.with_signature(&signer.sign(&authority_key, &responder.unsigned.digest).await?)?;
        let new = NewResponder {
            tenant: authority.tenant,
            authority: authority.name,
            certificate,
            sealed_key: key.sealed,
        };
        self.cluster.propose(ACTOR, Operation::ExternalKey(ExternalKeyStep::Responder(new))).await??;
        Ok(())
    }
}
