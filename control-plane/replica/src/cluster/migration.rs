//! Driver: migrates the data of release 0.6.0 or earlier to format 7. Until then, the cluster is not ready and grants no
//! lease. Before format 4, it accepts no change either, so no other code outside `apply` sees an older format.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::Feature;
use revoq_state::{Operation, query};
use tokio::time::sleep;
use tracing::debug;

use super::Cluster;
use super::features::HOLD;
use crate::error::Error;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const HAS_HOLD: &str = "its migration cannot be rolled back, but a replica has REVOQ_CONTROL_UPGRADE_HOLD: take a \
    backup, and unset that variable";
const HAS_OLDER_REPLICA: &str = "another replica runs an earlier release: stop every process before you start this \
    release, or upgrade to each release in turn";

impl Cluster {
    /// Returns once the state has format 7.
    ///
    /// # Errors
    /// [`Error::ConfigFile`], after which the replica must exit.
    #[boxed]
    pub async fn migrate(&self) -> Result<(), Error> {
        loop {
            match self.try_to_migrate().await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error @ Error::ConfigFile { .. }) => return Err(error),
                Err(error) => debug!(%error, "cannot check or migrate the format of the state; retrying"),
            }
            self.state.group.fault().map_or(Ok(()), Err)?;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_to_migrate(&self) -> Result<bool, Error> {
        // After a crash, the local state may be older than the log.
        self.state.group.read_barrier().await?;
        if !query::precedes_format_7(&self.state.stale_read()?)? {
            return Ok(true);
        }
        if !self.has_upgraded_majority().await? || !self.state.group.leadership().borrow().is_leader {
            return Ok(false);
        }
        if query::needs_migration(&self.state.stale_read()?)? {
            self.migrate_to_format_4().await?;
        }
        let next_update = || Ok::<_, Error>(query::next_alias_update(&self.state.stale_read()?, None)?);
        while let Some(authority) = next_update()? {
            self.apply_templates(&authority).await?;
        }
        self.change_format(Operation::UseFeature { name: Feature::Format7.name().to_owned() }).await?;
        Ok(true)
    }

    async fn migrate_to_format_4(&self) -> Result<(), Error> {
        while !query::is_migrated(&self.state.stale_read()?)? {
            self.change_format(Operation::Repair {}).await?;
        }
        self.change_format(Operation::UseFeature { name: Feature::NodeFencing.name().to_owned() }).await?;
        while !query::has_format_4(&self.state.stale_read()?)? {
            self.change_format(Operation::MigrateToFormat4 { has_unknown_brokers: false }).await?;
        }
        Ok(())
    }

    fn obstacle(&self, cause: &str) -> Error {
        let problem =
            format!("the data has the format of release 0.6.0 or earlier, and {cause}; the data is intact");
        Error::ConfigFile { path: self.state.data.state(), problem }
    }

    /// A replica that is down is not awaited, because it could not be removed before the migration.
    async fn has_upgraded_majority(&self) -> Result<bool, Error> {
        let known = self.node_features().await;
        let members = self.state.group.status().members;
        let upgraded = known.upgraded();
        if members.iter().any(|member| upgraded.get(&member.node) == Some(&false)) {
            return Err(self.obstacle(HAS_OLDER_REPLICA));
        }
        if known.any_reports(HOLD) {
            return Err(self.obstacle(HAS_HOLD));
        }
        let voters = members.iter().filter(|member| member.voter);
        Ok(2 * voters.clone().filter(|voter| upgraded.contains_key(&voter.node)).count() > voters.count())
    }
}
