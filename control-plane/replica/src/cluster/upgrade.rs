//! Decides when an upgrade becomes final.
//!
//! An upgrade is final once the feature of the new release is in use. The previous release must be able to read
//! the state until then, so a hold is not stored: it is part of a replica's configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::Feature;
use revoq_credentials::policy::built_in;
use revoq_state::{Operation, query};

use super::Cluster;
use super::absent_brokers::{ABSENCE_MINUTES, AbsentBrokers};
use super::features::{HOLD, NodeFeatures};
use crate::blocking::run_blocking;
use crate::error::Error;

/// One replica's reasons to postpone the features of a new release.
pub struct UpgradeGate {
    is_held: AtomicBool,
    absent: Arc<Mutex<AbsentBrokers>>,
}

impl UpgradeGate {
    pub(crate) fn new(is_held: bool) -> UpgradeGate {
        UpgradeGate { is_held: AtomicBool::new(is_held), absent: Arc::default() }
    }

    /// Ends this replica's hold.
    pub fn lift_hold(&self) {
        self.is_held.store(false, Ordering::Relaxed);
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Relaxed)
    }
}

impl Cluster {
    /// Whether the previous release is excluded.
    pub fn is_final(&self) -> bool {
        self.state.is_in_use(Feature::LATEST)
    }

    /// Returns why the upgrade must wait even if every running node has it, and how to proceed.
    #[boxed]
    pub async fn postponement(&self, known: &NodeFeatures) -> Result<Option<String>, Error> {
        if known.any_reports(HOLD) {
            return Ok(Some(
                "the upgrade is on hold, so that it can be rolled back; once every node is upgraded, run \
                 `revoqctl cluster finalize-upgrade`"
                    .to_owned(),
            ));
        }
        // The broker nodes in a backup may be long gone.
        if !self.state.is_open() {
            return Ok(None);
        }
        let reader = self.state.stale_read()?;
        let now = self.state.clock.now();
        let absent = self.upgrade.absent.clone();
        let connected = known.upgraded();
        let names = run_blocking(move || Ok(absent.lock().update(&reader, now, &connected)?)).await?;
        Ok(names.first().map(|name| {
            let others =
                if names.len() > 1 { format!(" and {} more", names.len() - 1) } else { String::new() };
            format!(
                "broker {name}{others} stopped recently, and may return with an earlier release; wait up to \
                 {ABSENCE_MINUTES} minutes, or run `revoqctl cluster finalize-upgrade`"
            )
        }))
    }

    /// Fails unless the upgrade is final, or may become final without an administrator.
    #[boxed]
    pub async fn require_upgrade(&self) -> Result<(), Error> {
        if self.is_final() {
            return Ok(());
        }
        let feature = Feature::LATEST;
        let known = self.node_features().await;
        self.require_support(feature, &known).await?;
        self.postponement(&known).await?.map_or(Ok(()), |reason| {
            Err(Error::Precondition(format!("nothing changed: this needs {feature}, but {reason}")))
        })
    }

    /// The leader's periodic attempt to make the upgrade final.
    pub(super) async fn finalize_if_due(&self) -> Result<bool, Error> {
        // Until an upgraded broker node connects, the others may merely be slow to reconnect.
        if self.is_final() || !self.is_supported_by_a_broker(Feature::LATEST).await {
            return Ok(false);
        }
        self.require_upgrade().await?;
        self.finalize_upgrade().await
    }

    /// Makes the upgrade final despite a hold or absent broker nodes. Returns `false` if it already was.
    ///
    /// # Errors
    /// A replica or a leased broker node may not be upgraded.
    #[boxed]
    pub async fn finalize_upgrade(&self) -> Result<bool, Error> {
        self.state.read().await?;
        if self.is_final() {
            return Ok(false);
        }
        self.require_support(Feature::LATEST, &self.node_features().await).await?;
        self.change_format(Operation::UseFeature { name: Feature::LATEST.name().to_owned() }).await?;
        while self.complete_upgrade().await? {}
        Ok(true)
    }

    /// Takes the next step towards the defaults and the indexes of release 0.8.0. Returns `false` if none is due.
    ///
    /// A restored cluster waits until it is open, because a replay can change what it relies on.
    pub(super) async fn complete_upgrade(&self) -> Result<bool, Error> {
        if !self.is_final() || !self.state.is_open() {
            return Ok(false);
        }
        let step = if !query::has_safe_defaults(&self.state.stale_read()?)? {
            Operation::AdoptDefaults { initial: built_in::initial(), open: built_in::allow_all() }
        } else if !query::has_key_index(&self.state.stale_read()?)? {
            Operation::IndexKeys {}
        } else {
            return Ok(false);
        };
        self.change_format(step).await?;
        Ok(true)
    }
}
