//! Driver: the migrations to formats 3 and 4. The free functions are the leader's background steps, and return
//! whether they had something to do.

use async_recursion::async_recursion as boxed;
use revoq_credentials::Feature;
use revoq_state::certificates::ExpiryCommand;
use revoq_state::{Operation, query};
use tracing::info;

use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The first repair also puts [`Feature::DurableRevocation`] in use.
pub(crate) async fn repair(cluster: &Cluster) -> Result<bool, Error> {
    if !may_enable(cluster, Feature::DurableRevocation).await {
        return Ok(false);
    }
    cluster.repair().await?;
    Ok(true)
}

pub(crate) async fn after_linking(cluster: &Cluster) -> Result<bool, Error> {
    Ok(index_expiry(cluster).await? || migrate_to_format_4(cluster).await?)
}

async fn index_expiry(cluster: &Cluster) -> Result<bool, Error> {
    let is_indexed = query::expiry::is_indexed(&cluster.state.stale_read()?)?;
    if is_indexed || !may_enable(cluster, Feature::ExpiryIndex).await {
        return Ok(false);
    }
    cluster.index_expiry().await?;
    Ok(true)
}

async fn migrate_to_format_4(cluster: &Cluster) -> Result<bool, Error> {
    let is_migrated = query::has_format_4(&cluster.state.stale_read()?)?;
    if is_migrated || !may_enable(cluster, Feature::DerivedDenials).await {
        return Ok(false);
    }
    cluster.migrate_to_format_4().await?;
    info!("migrated the credential state to format 4");
    Ok(true)
}

/// Until an upgraded broker node connects, older broker nodes may merely be slow to reconnect, and enabling a
/// feature would lock them out.
async fn may_enable(cluster: &Cluster, feature: Feature) -> bool {
    cluster.state.is_in_use(feature) || cluster.is_supported_by_a_broker(feature).await
}

impl Cluster {
    /// Ensures that the next audit entry has a record, without which a restore cannot replay it.
    #[boxed]
    pub async fn enable_audit_records(&self) -> Result<(), Error> {
        if self.state.is_in_use(Feature::DurableRevocation) { Ok(()) } else { self.repair().await }
    }

    /// Takes one step of the repair. Fails if a node does not support it.
    #[boxed]
    pub async fn repair(&self) -> Result<(), Error> {
        let was_migrated = query::is_migrated(&self.state.stale_read()?)?;
        self.propose(ACTOR, Operation::Repair {}).await??;
        if !was_migrated && query::is_migrated(&self.state.stale_read()?)? {
            info!("migrated the credential state to format 3");
        }
        Ok(())
    }

    /// Indexes the next batch of certificates by expiry time. Fails if a node does not support it.
    #[boxed]
    pub async fn index_expiry(&self) -> Result<(), Error> {
        self.propose(ACTOR, Operation::Expiry(ExpiryCommand::BuildIndex)).await??;
        Ok(())
    }

    /// Returns once the rows of earlier releases are migrated.
    #[boxed]
    pub async fn migrate(&self) -> Result<(), Error> {
        while !query::is_migrated(&self.state.read().await?)? {
            self.repair().await?;
        }
        Ok(())
    }

    /// Returns once the rows are in format 4. Fails if a node does not support it.
    #[boxed]
    pub async fn migrate_to_format_4(&self) -> Result<(), Error> {
        self.migrate().await?;
        while !query::has_format_4(&self.state.read().await?)? {
            self.step_to_format_4().await?;
        }
        Ok(())
    }

    /// Takes one step of the migration to format 4. Fails if a node does not support it.
    #[boxed]
    pub async fn step_to_format_4(&self) -> Result<(), Error> {
        let has_unknown_brokers = self.fencing.leases.has_unknown_brokers(&self.state.read().await?, &[])?;
        self.propose(ACTOR, Operation::MigrateToFormat4 { has_unknown_brokers }).await??;
        Ok(())
    }

    /// Completes the migration to format 4 if it has begun, because the indexes by issuer are split until then.
    #[boxed]
    pub async fn finish_migration(&self) -> Result<(), Error> {
        if self.state.is_in_use(Feature::DerivedDenials) {
            self.migrate_to_format_4().await?;
        }
        Ok(())
    }
}
