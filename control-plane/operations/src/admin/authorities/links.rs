//! Ensures that an operation on an external authority applies to every certificate below it.

use revoq_credentials::{Authority, CertificateId};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::maintenance::AuthorityLinkingResult;
use revoq_state::plan;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The number of pages of certificates linked during a request. The leader links the rest in the background.
const PAGES_PER_REQUEST: usize = 50;

impl AdminOperations {
    /// Links the certificates below an authority. Links all of them if older broker nodes depend on the
    /// links, and otherwise at most [`PAGES_PER_REQUEST`] pages.
    pub(crate) async fn link(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
    ) -> Result<AuthorityLinkingResult, Error> {
        let pages_max =
            if self.has_durable_revocation(permit).await? { PAGES_PER_REQUEST } else { usize::MAX };
        self.cluster.link(&permit.caller().to_string(), authority, pages_max).await
    }

    /// Completes the index that is read to select certificates by authority and time of issue.
    pub(crate) async fn complete_index(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        dry_run: bool,
    ) -> Result<(), Error> {
        if !self.require_link_index(permit, authority, dry_run).await? {
            return Ok(());
        }
        // The leader is doing the same in the background, so a dry run changes nothing that would not change
        // anyway.
        self.cluster.migrate().await?;
        self.cluster.finish_migration().await?;
        let (reader, target) = (self.read(permit).await?, authority.clone());
        let links = run_blocking(move || Ok(plan::unindexed_links(&reader, &target)?)).await?;
        self.cluster.write_links(revoq_replica::cluster::ACTOR, links).await?;
        self.cluster.link_tenant(&authority.tenant).await
    }

    /// Links a certificate that was just registered. An authority may have been trusted concurrently, and
    /// authorities of other tenants record the overlap.
    pub(crate) async fn link_certificate(
        &self,
        permit: AuthorizationProof<'_>,
        id: CertificateId,
    ) -> Result<(), Error> {
        let reader = self.read(permit).await?;
        let links = run_blocking(move || Ok(plan::missing_links(&reader, &id)?)).await?;
        self.cluster.write_links(&permit.caller().to_string(), links).await.map(drop)
    }
}
