//! Driver: background maintenance of the credential state, which takes many commands.
//!
//! The leader migrates the rows of earlier releases, and links certificates to the authorities that were trusted
//! after them. An operation that depends on either task completes that task first. The leader also confirms the time
//! after a recovery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::{Authority, Revision, TenantName};
use revoq_state::cluster::epoch::{self, RecoveryStep};
use revoq_state::plan::{self, MissingAuthorityLink, MissingLinkScan};
use revoq_state::{Operation, query};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::blocking::run_blocking;
use crate::cluster::compat::migrations;
use crate::cluster::tenant_locks::TenantLocks;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of linking.
#[derive(Default)]
pub struct AuthorityLinkingResult {
    /// Certificates of the authority's own tenant that are newly linked to it.
    pub certificates: u64,
    /// The revision of the last link; zero if there was none.
    pub revision: Revision,
    /// Every certificate was examined.
    pub is_complete: bool,
}

/// Orders the linking that a replica does for each tenant.
#[derive(Default)]
pub struct LinkingLocks {
    /// Held while new first-use templates are applied, so that other requests do not repeat the scan.
    templates: TenantLocks,
    /// Held for one page of certificates, so that concurrent requests do not fill the log ahead of other tenants' changes.
    commands: TenantLocks,
}

/// Runs until `stop`.
#[boxed]
pub async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let work = async {
        loop {
            match step(&cluster).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => debug!(%error, "maintenance of the credential state failed; retrying"),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Returns whether there was something to do.
async fn step(cluster: &Cluster) -> Result<bool, Error> {
    if !cluster.state.group.leadership().borrow().is_leader
        || query::cluster(&cluster.state.stale_read()?)?.is_none()
    {
        return Ok(false);
    }
    if cluster.state.clock.is_confirmed() && epoch::awaits_confirmed_time(&cluster.state.stale_read()?)? {
        cluster.propose(ACTOR, RecoveryStep::ConfirmTime.into()).await??;
    }
    if query::needs_repair(&cluster.state.stale_read()?, cluster.state.clock.stamp())? {
        return migrations::repair(cluster).await;
    }
    let Some(authority) = query::next_to_link(&cluster.state.stale_read()?, None)? else {
        return migrations::after_linking(cluster).await;
    };
    if query::has_alias_update(&cluster.state.stale_read()?, &authority)? {
        cluster.apply_templates(&authority).await?;
    } else {
        cluster.link(ACTOR, &authority, usize::MAX).await?;
    }
    Ok(true)
}

impl Cluster {
    /// Links the certificates below an authority, examining at most `pages_max` pages of them.
    #[boxed]
    pub async fn link(
        &self,
        actor: &str,
        authority: &Authority,
        pages_max: usize,
    ) -> Result<AuthorityLinkingResult, Error> {
        let mut linked = AuthorityLinkingResult::default();
        self.finish_migration().await?;
        let scanned = Revision(self.state.read().await?.applied());
        let mut scan = self.link_scan(authority).await?;
        for _ in 0..pages_max {
            let reader = self.state.read().await?;
            let page;
            (page, scan) = run_blocking(move || Ok((scan.next_page(&reader)?, scan))).await?;
            let Some(links) = page else {
                linked.is_complete = true;
                break;
            };
            linked.certificates +=
                links.iter().filter(|link| link.leads_to(authority) && !link.is_overlap()).count() as u64;
            if !links.is_empty() {
                let _guard = self.linking.commands.of(&authority.tenant).lock_owned().await;
                linked.revision = linked.revision.max(self.write_links(actor, links).await?);
            }
        }
        if linked.is_complete && self.state.has_link_indexes() {
            self.finish_linking(actor, authority, scanned).await?;
        }
        Ok(linked)
    }

    /// Reports a complete scan, which also applies new templates to the next certificates. Returns false if that needs a later scan.
    async fn finish_linking(&self, actor: &str, of: &Authority, scanned: Revision) -> Result<bool, Error> {
        let (tenant, authority, scanned) = (of.tenant.clone(), of.name.clone(), Some(scanned));
        let _guard = self.linking.commands.of(&tenant).lock_owned().await;
        Ok(self.propose(actor, Operation::FinishLinking { tenant, authority, scanned }).await??.changed > 0)
    }

    /// Links all certificates of a tenant, without waiting for new first-use templates.
    #[boxed]
    pub async fn link_tenant(&self, tenant: &TenantName) -> Result<(), Error> {
        let mut scanned = BTreeMap::new();
        loop {
            let state = self.state.read().await?;
            let restarted = query::linking_restarted(&state, tenant)?;
            let mut queued = query::queued_for_linking(&state, Some(tenant))?.into_iter();
            drop(state);
            let Some(next) = queued.find(|of| scanned.get(&of.name) != Some(&restarted)) else {
                return Ok(());
            };
            self.link(ACTOR, &next, usize::MAX).await?;
            scanned.insert(next.name, restarted);
        }
    }

    /// Applies the new first-use templates of an authority, without waiting for the leader's work for other tenants.
    #[boxed]
    pub async fn apply_templates(&self, authority: &Authority) -> Result<(), Error> {
        if !query::has_alias_update(&self.state.read().await?, authority)? {
            return Ok(());
        }
        let _guard = self.linking.templates.of(&authority.tenant).lock_owned().await;
        while query::has_alias_update(&self.state.read().await?, authority)? {
            let scanned = Revision(self.state.stale_read()?.applied());
            self.link(ACTOR, authority, usize::MAX).await?;
            while query::has_alias_update(&self.state.stale_read()?, authority)?
                && self.finish_linking(ACTOR, authority, scanned).await?
            {}
        }
        Ok(())
    }

    #[boxed]
    pub async fn link_scan(&self, authority: &Authority) -> Result<MissingLinkScan, Error> {
        let (reader, authority) = (self.state.read().await?, authority.clone());
        run_blocking(move || Ok(MissingLinkScan::new(&reader, &authority)?)).await
    }

    /// Returns the revision of the last command; zero if there was none.
    #[boxed]
    pub async fn write_links(
        &self,
        actor: &str,
        mut links: Vec<MissingAuthorityLink>,
    ) -> Result<Revision, Error> {
        let notes_overlaps = self.state.has_link_indexes();
        links.retain(|link| notes_overlaps || !link.is_overlap());
        // The audit log of one tenant must not name the administrators of another.
        let actor = if links.iter().any(MissingAuthorityLink::is_overlap) { ACTOR } else { actor };
        let mut revision = Revision(0);
        for operation in plan::link_operations(&links) {
            revision = self.propose(actor, operation).await??.revision;
        }
        Ok(revision)
    }
}
