//! Keeps denials by authority complete in a cluster whose upgrade is unfinished.
//!
//! With [`Feature::DurableRevocation`], denying an authority needs no preparation. Until then an older broker
//! node may know only a certificate's nearest authority. The authorities above the nearest authority deny the
//! certificate through explicit links, whose number is limited.

use revoq_credentials::limits::LINKED_PER_AUTHORITY_MAX;
use revoq_credentials::{Authority, Feature, Revision, Selector, TenantName};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::maintenance::AuthorityLinkingResult;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, DenialTarget, MissingAuthorityLink};
use revoq_state::query;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Returns the links that older broker nodes still need, before an authority is trusted or changes state.
    /// Fails without changing anything if those nodes could not be told about every certificate.
    pub(crate) async fn needed_links(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        dry_run: bool,
    ) -> Result<Vec<MissingAuthorityLink>, Error> {
        if self.has_durable_revocation(permit).await? {
            return Ok(Vec::new());
        }
        let (mut scan, reader) = (self.cluster.link_scan(authority).await?, self.read(permit).await?);
        let target = authority.clone();
        let (links, exceeds) = run_blocking(move || {
            let mut links = Vec::new();
            while let Some(page) =
                scan.next_page(&reader)?.filter(|_| links.len() <= LINKED_PER_AUTHORITY_MAX)
            {
                links.extend(page.into_iter().filter(|link| link.leads_to(&target) && !link.is_overlap()));
            }
            links.sort_by_key(|link| link.certificate);
            links.dedup();
            let exceeds = plan::exceeds_listed_denials(&reader, &target, links.len())?;
            Ok((links, exceeds))
        })
        .await?;
        if exceeds {
            self.enable_durable_revocation(authority, dry_run).await?;
            return Ok(Vec::new());
        }
        if !links.is_empty() {
            self.cluster.require_feature_for_change(Feature::LinkedCertificates, dry_run).await?;
        }
        Ok(links)
    }

    /// Writes the links that older broker nodes need, after an authority has changed state. Linking a
    /// certificate to a denied authority denies it in the same command.
    pub(crate) async fn link_for_older_nodes(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
    ) -> Result<AuthorityLinkingResult, Error> {
        if self.has_durable_revocation(permit).await? {
            return Ok(AuthorityLinkingResult::default());
        }
        let linked = self.link(permit, authority).await?;
        // Certificates may have been registered since `needed_links` counted them.
        if plan::exceeds_listed_denials(&self.read(permit).await?, authority, 0)? {
            return Err(Error::Precondition(format!(
                "the state of authority {}/{} changed, but more than {LINKED_PER_AUTHORITY_MAX} certificates \
                 are now below it, and older broker nodes may not apply the change to all of them: upgrade \
                 every node",
                authority.tenant, authority.name
            )));
        }
        Ok(linked)
    }

    /// Does the same for the retry of a denial. Returns a revision that covers the links of every attempt, or zero if the
    /// denial needs none.
    pub(crate) async fn relink_for_older_nodes(
        &self,
        permit: AuthorizationProof<'_>,
        targets: &[DenialTarget],
    ) -> Result<Revision, Error> {
        if let [DenialTarget::Selected(Selector::Authority { tenant, name }, _)] = targets
            && !self.has_durable_revocation(permit).await?
            && let Some(authority) = self.external_authority(permit, tenant, name).await?
        {
            self.link_for_older_nodes(permit, &authority).await?;
            return self.covering_revision(permit).await;
        }
        Ok(Revision(0))
    }

    /// Enables the index of links by time of issue if a selector would miss certificates without it. Returns whether
    /// the cluster has that index.
    pub(crate) async fn require_link_index(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        dry_run: bool,
    ) -> Result<bool, Error> {
        if !self.has_durable_revocation(permit).await? {
            let has_missing_links = !self.needed_links(permit, authority, dry_run).await?.is_empty();
            if has_missing_links || plan::has_indirect_links(&self.read(permit).await?, authority)? {
                self.enable_durable_revocation(authority, dry_run).await?;
            }
        }
        self.has_durable_revocation(permit).await
    }

    /// Runs the migration, if needed, before a denial by authority. A cluster that an earlier release
    /// restored may have certificates without their contents, and only the migration finds them.
    pub(crate) async fn find_incomplete_certificates(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        dry_run: bool,
    ) -> Result<(), Error> {
        if !self.state.is_in_use(Feature::Restore) || query::is_migrated(&self.read(permit).await?)? {
            return Ok(());
        }
        self.enable_durable_revocation(authority, dry_run).await?;
        if dry_run { Ok(()) } else { self.cluster.migrate().await }
    }

    pub(crate) async fn has_durable_revocation(&self, permit: AuthorizationProof<'_>) -> Result<bool, Error> {
        let feature = Feature::DurableRevocation;
        Ok(self.state.is_in_use(feature) || query::is_in_use(&self.read(permit).await?, feature)?)
    }

    /// Enables [`Feature::DurableRevocation`], or explains why the operation must wait until it is enabled.
    async fn enable_durable_revocation(&self, authority: &Authority, dry_run: bool) -> Result<(), Error> {
        let upgraded = if dry_run {
            self.cluster.require_feature_for_change(Feature::DurableRevocation, dry_run).await
        } else {
            self.cluster.repair().await
        };
        upgraded.map_err(|error| match error {
            Error::Precondition(text) => Error::Precondition(format!(
                "{text}. Until then, this would miss certificates below authority {}/{}: select those \
                 certificates by their direct issuer or by device instead",
                authority.tenant, authority.name
            )),
            other => other,
        })
    }
}

/// Whether the tenant's certificates are still being linked in the background.
pub(crate) fn is_linking(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(query::is_in_use(reader, Feature::DurableRevocation)? && !query::is_linked(reader, tenant)?)
}
