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
    /// Links at most [`PAGES_PER_REQUEST`] pages of the certificates below an authority.
    pub(crate) async fn link(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
    ) -> Result<AuthorityLinkingResult, Error> {
        self.cluster.link(&permit.caller().to_string(), authority, PAGES_PER_REQUEST).await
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
