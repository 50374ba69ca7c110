//! Driver: background maintenance of the credential state, which takes many commands.
//!
//! The leader repairs and indexes rows, and links certificates to the authorities that were trusted
//! after them. An operation that depends on the links completes them first. The leader also confirms the time
//! after a recovery, and finalizes upgrades.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::{Authority, Revision, TenantName};
use revoq_state::certificates::ExpiryCommand;
use revoq_state::plan::{self, MissingAuthorityLink, MissingLinkScan};
use revoq_state::recovery::{RecoveryStep, epoch};
use revoq_state::{Operation, query};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of linking.
#[derive(Default)]
pub struct AuthorityLinkingResult {
    /// The revision of the last link; zero if there was none.
    pub revision: Revision,
    /// Every certificate was examined.
    pub is_complete: bool,
}

/// Runs until `stop`.
#[boxed]
pub async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let mut pacer = cluster.state.pacer(POLL_INTERVAL);
    let leadership = cluster.state.group.leadership();
    let work = async {
        loop {
            match step(&cluster).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => debug!(%error, "maintenance of the credential state failed; retrying"),
            }
            let is_follower = !leadership.borrow().is_leader;
            pacer.wait(is_follower).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Returns whether there was something to do.
async fn step(cluster: &Cluster) -> Result<bool, Error> {
    if !cluster.state.group.leadership().borrow().is_leader
        || query::precedes_format_7(&cluster.state.stale_read()?)?
    {
        return Ok(false);
    }
    if cluster.state.clock.is_confirmed() && epoch::awaits_confirmed_time(&cluster.state.stale_read()?)? {
        cluster.propose(ACTOR, RecoveryStep::ConfirmTime.into()).await??;
    }
    if query::needs_repair(&cluster.state.stale_read()?, cluster.state.clock.stamp())? {
        cluster.propose(ACTOR, Operation::Repair {}).await??;
        return Ok(true);
    }
    if cluster.complete_upgrade().await? {
        return Ok(true);
    }
    let Some(authority) = query::next_to_link(&cluster.state.stale_read()?, None)? else {
        return Ok(cluster.index_expiry().await? || cluster.finalize_if_due().await?);
    };
    cluster.link(ACTOR, &authority, usize::MAX).await?;
    Ok(true)
}

impl Cluster {
    /// Indexes the next certificates by expiry time. Returns false if the index was complete.
    #[boxed]
    pub async fn index_expiry(&self) -> Result<bool, Error> {
        if query::expiry::is_indexed(&self.state.stale_read()?)? {
            return Ok(false);
        }
        self.propose(ACTOR, Operation::Expiry(ExpiryCommand::BuildIndex)).await??;
        Ok(true)
    }

    /// Links the certificates below an authority, examining at most `pages_max` pages of them.
    #[boxed]
    pub async fn link(
        &self,
        actor: &str,
        authority: &Authority,
        pages_max: usize,
    ) -> Result<AuthorityLinkingResult, Error> {
        let mut linked = AuthorityLinkingResult::default();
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
            if !links.is_empty() {
                let _guard = self.linking.of(&authority.tenant).lock_owned().await;
                linked.revision = linked.revision.max(self.write_links(actor, links).await?);
            }
        }
        if linked.is_complete {
            self.finish_linking(actor, authority, scanned).await?;
        }
        Ok(linked)
    }

    /// Reports a complete scan, which also applies new templates to the next certificates. Returns false if that needs a later scan.
    async fn finish_linking(&self, actor: &str, of: &Authority, scanned: Revision) -> Result<bool, Error> {
        let tenant = of.tenant.clone();
        let authority = of.name.clone();
        let scanned = Some(scanned);
        let _guard = self.linking.of(&tenant).lock_owned().await;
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

    /// Applies first-use templates that were set in a recovered cluster before format 5.
    pub(super) async fn apply_templates(&self, authority: &Authority) -> Result<(), Error> {
        while query::has_alias_update(&self.state.read().await?, authority)? {
            let scanned = Revision(self.state.stale_read()?.applied());
            self.link(ACTOR, authority, usize::MAX).await?;
            while query::has_alias_update(&self.state.stale_read()?, authority)?
                && self.finish_linking(ACTOR, authority, scanned).await?
            {}
        }
        Ok(())
    }

    async fn link_scan(&self, authority: &Authority) -> Result<MissingLinkScan, Error> {
        let reader = self.state.read().await?;
        let authority = authority.clone();
        run_blocking(move || Ok(MissingLinkScan::new(&reader, &authority)?)).await
    }

    /// Returns the revision of the last command; zero if there was none.
    #[boxed]
    pub async fn write_links(
        &self,
        actor: &str,
        links: Vec<MissingAuthorityLink>,
    ) -> Result<Revision, Error> {
        // The audit log of one tenant must not name the administrators of another.
        let actor = if links.iter().any(MissingAuthorityLink::is_overlap) { ACTOR } else { actor };
        let mut revision = Revision(0);
        for operation in plan::link_operations(&links) {
            revision = self.propose(actor, operation).await??.revision;
        }
        Ok(revision)
    }
}
