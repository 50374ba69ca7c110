//! Decides when an upgrade becomes final.
//!
//! An upgrade is final once any feature of the new release is in use. The previous release must be able to read
//! the state until then, so a hold is not stored: it is part of a replica's configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::Feature;
use revoq_credentials::features::Release;
use revoq_state::{Command, Operation};

use super::absent_brokers::{ABSENCE_MINUTES, AbsentBrokers};
use super::features::NodeFeatures;
use super::{ACTOR, Cluster};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::state::machine::decode_response;

/// A replica with a hold adds this name to the features that it reports. Earlier releases ignore it.
const HOLD: &str = "upgrade-hold";

/// The features of this release that need no migration of the credential state, and that finalizing enables.
pub const FINAL_FEATURES: [Feature; 2] = [Feature::IncrementalMaintenance, Feature::CompleteDelivery];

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

    /// Returns the names that this replica reports to the others.
    pub(super) fn reported_features(&self) -> Vec<String> {
        let mut names = revoq_credentials::features::known();
        names.extend(self.is_held.load(Ordering::Relaxed).then(|| HOLD.to_owned()));
        names
    }
}

impl Cluster {
    /// Whether the features in use already exclude every release before `release`.
    pub fn is_final(&self, release: Release) -> bool {
        self.newest_release_in_use() >= Some(release)
    }

    pub(super) fn newest_release_in_use(&self) -> Option<Release> {
        Feature::ALL.into_iter().filter(|feature| self.state.is_in_use(*feature)).map(Feature::release).max()
    }

    /// Returns why a feature must wait even if every running node supports it, and how to proceed.
    #[boxed]
    pub async fn postponement(
        &self,
        feature: Feature,
        known: &NodeFeatures,
    ) -> Result<Option<String>, Error> {
        if self.is_final(feature.release()) {
            return Ok(None);
        }
        if known.support_for(HOLD).into_values().any(|is_held| is_held) {
            return Ok(Some(
                "the upgrade is on hold, so that it can be rolled back; once every node is upgraded, run \
                 `revoqctl cluster finalize-upgrade`"
                    .to_owned(),
            ));
        }
        // The broker nodes in a backup may be long gone, and its replay needs the migrations.
        if !waits_for_absent_brokers(feature) || !self.state.is_open() {
            return Ok(None);
        }
        let (reader, now) = (self.state.stale_read()?, self.state.clock.now());
        let (absent, connected) = (self.upgrade.absent.clone(), known.upgraded());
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

    pub(super) async fn reject_if_postponed(
        &self,
        feature: Feature,
        known: &NodeFeatures,
    ) -> Result<(), Error> {
        self.postponement(feature, known).await?.map_or(Ok(()), |reason| {
            Err(Error::Precondition(format!("nothing changed: this needs {feature}, but {reason}")))
        })
    }

    /// Makes the upgrade final despite a hold or absent broker nodes. Returns `false` if it already was.
    ///
    /// # Errors
    /// A replica or a leased broker node may not be upgraded.
    #[boxed]
    pub async fn finalize_upgrade(&self) -> Result<bool, Error> {
        self.state.read().await?;
        if self.is_final(Release::CURRENT) {
            return Ok(false);
        }
        let known = self.node_features().await;
        for feature in FINAL_FEATURES {
            self.require_support(feature, &known).await?;
        }
        for feature in FINAL_FEATURES {
            let operation = Operation::UseFeature { name: feature.name().to_owned() };
            let command = Command::new(ACTOR, self.state.clock.stamp(), operation);
            decode_response(&self.state.group.propose(command.encode()).await?.response)??;
        }
        Ok(true)
    }
}

/// Among the features of earlier releases, only those wait that can end a rollback without an administrator.
fn waits_for_absent_brokers(feature: Feature) -> bool {
    feature.release() == Release::CURRENT
        || matches!(feature, Feature::Mesh | Feature::DurableRevocation | Feature::Batches)
}
