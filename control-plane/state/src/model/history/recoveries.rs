//! Steps that upgrade, restore and recover the cluster, and what each of them may forget.

use super::certificates::OWN;
use super::clients::{Client, Held};
use super::{History, tenant};
use crate::Operation;
use crate::logins::query::jwt;
use crate::model::cluster::{ModelCluster, READ_SUCCEEDS};
use crate::model::promises::{Ban, Basis, Confirmed, Promises, is_of_device};
use crate::model::steps::name;
use crate::recovery::{epoch, reports};
use revoq_credentials::{AffectedPrincipals, Feature};

/// A backup, or a replica that has fallen behind.
#[derive(Clone)]
pub(super) struct SavedState {
    cluster: ModelCluster,
    confirmed: Confirmed,
}

impl SavedState {
    pub(super) fn new(cluster: &ModelCluster, promises: &Promises) -> SavedState {
        SavedState { cluster: cluster.clone(), confirmed: promises.confirmed.clone() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    RestoreWithoutLog,
    RestoreAndReplay,
    ForceWithoutWitness,
    ForceWithBrokerNode,
    ForceWithLateReport,
    ForceAndReplay,
}

impl History {
    pub(super) fn save(&mut self) {
        self.trace.push("save the state".to_owned());
        self.saved = SavedState::new(&self.cluster, &self.promises);
    }

    /// Runs the migration to format 4. The first call may leave it unfinished.
    pub(super) fn upgrade(&mut self) {
        let has_begun = std::mem::replace(&mut self.cluster.may_use_format_4, true);
        let steps = if has_begun || self.random.one_in(2) { usize::MAX } else { self.random.below(40) };
        let done = (0..steps).take_while(|_| self.cluster.upkeep()).count();
        self.trace.push(format!("migrate for {done} steps, complete: {}", self.is_upgraded()));
    }

    /// Enables format 5. A recovery during an unfinished upgrade is outside the fault model.
    pub(super) fn finalize(&mut self) {
        if self.is_upgraded() {
            let name = Feature::Format5.name().to_owned();
            self.cluster.commit(Operation::UseFeature { name }).expect("the feature exists");
            self.trace.push("enable format 5".to_owned());
            self.save();
        }
    }

    /// Any other denial from before the upgrade must only keep rejecting what it did reject.
    pub(super) fn keep_denials_that_an_upgrade_applies(&mut self) {
        let clients = &self.clients;
        self.promises.confirmed.bans.retain(|denial| match *denial {
            (Basis::Credential(index), Ban::Superseded) => !matches!(clients[index].holds, Held::Jwt(_)),
            (Basis::Ca(_), Ban::Compromised | Ban::Superseded) => true,
            (basis, ban) => is_of_device(basis, ban),
        });
    }

    pub(super) fn recover(&mut self) {
        use Recovery::*;
        let all =
            [RestoreWithoutLog, RestoreAndReplay, ForceWithoutWitness, ForceWithBrokerNode, ForceAndReplay];
        let recovery = all[self.random.below(if self.is_upgraded() { all.len() } else { 1 })];
        self.recover_by(recovery);
    }

    pub(super) fn recover_by(&mut self, recovery: Recovery) {
        use Recovery::*;
        let SavedState { cluster: saved, confirmed } = self.saved.clone();
        let lost = self.cluster.store.clone();
        match recovery {
            RestoreWithoutLog => self.cluster.restore_with_log(&saved, &saved.store),
            RestoreAndReplay => self.cluster.restore_with_log(&saved, &lost),
            _ => self.cluster.force_recovery(&saved),
        }
        let keeps_denials = match recovery {
            RestoreWithoutLog | ForceWithoutWitness => false,
            RestoreAndReplay => true,
            // The operator is told of a denial that cannot be repeated.
            ForceWithBrokerNode => {
                self.cluster.repeat_denials_of(&self.view, &reports::ChangesSinceRecovery::default())
            }
            ForceWithLateReport => self.report_late(),
            ForceAndReplay => self.cluster.replay_denials(&lost),
        };
        self.trace.push(format!("{recovery:?}, keeps denials: {keeps_denials}"));
        if !keeps_denials {
            self.promises.confirmed.bans.retain(|denial| confirmed.bans.contains(denial));
            self.promises.confirmed.issuers.clone_from(&confirmed.issuers);
        }
        if matches!(recovery, ForceWithBrokerNode | ForceWithLateReport) {
            // Broker nodes do not hear of denied JWTs while the tenant has no issuer.
            let is_unknown = |client: &Client| matches!(client.holds, Held::Jwt(_)) && !client.has_worked;
            self.promises.confirmed.bans.retain(|denial| {
                confirmed.bans.contains(denial)
                    || !matches!(denial.0, Basis::Credential(index) if is_unknown(&self.clients[index]))
            });
        }
        self.promises.recover();
        if recovery != RestoreAndReplay {
            // The other lost denials may come back in another form, which another reactivation lifts.
            self.promises
                .confirmed
                .bans
                .retain(|&(basis, ban)| confirmed.bans.contains(&(basis, ban)) || is_of_device(basis, ban));
            self.promises.confirmed.issuers = confirmed.issuers;
        }
        self.begin_epoch();
        self.is_unconfirmed = true;
        if matches!(recovery, RestoreWithoutLog | RestoreAndReplay) {
            self.lists.clone().into_keys().for_each(|ca| self.import_list(ca));
        }
        self.saved = SavedState::new(&self.cluster, &self.promises);
    }

    fn begin_epoch(&mut self) {
        let stale = std::mem::replace(&mut self.view, self.cluster.snapshot());
        self.absent = Some((stale, std::mem::take(&mut self.cluster.events)));
        self.sweep(&[AffectedPrincipals::All]);
        for (client, origin) in self.clients.iter_mut().zip(&mut self.promises.credentials) {
            if matches!(client.holds, Held::Jwt(_)) {
                let identity = jwt::identity(&self.cluster.store, &tenant(), &name("d", origin.device));
                client.has_worked &= identity.expect(READ_SUCCEEDS).is_some_and(|of| of.first_used.is_some());
            }
            if !matches!(client.holds, Held::Certificate(OWN.., _)) {
                // A broker node ends the sessions that rely on a lookup in another epoch.
                client.session = None;
                client.is_offline = client.first_use(&self.cluster).is_some();
            } else if client.row(&self.cluster).is_none() {
                client.is_offline = true;
                origin.is_in_doubt = true;
            }
        }
    }

    /// The broker node that missed the last recovery catches up, and takes over the clients.
    pub(super) fn reconnect_absent_node(&mut self) {
        let Some((mut view, missed)) = self.absent.take() else { return };
        self.trace.push("a broker node of the lost history reconnects".to_owned());
        let seen = view.revision();
        if seen <= self.cluster.revision
            && !epoch::is_earlier(&self.cluster.store, seen).expect(READ_SUCCEEDS)
        {
            missed.iter().filter(|event| event.revision > seen).for_each(|event| drop(view.apply(event)));
            self.view = view;
        }
    }
}
