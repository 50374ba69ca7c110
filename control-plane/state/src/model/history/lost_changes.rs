//! Histories around one recovery, with registration on first use and late reports.

use super::certificates::{self, ROOT};
use super::clients::Held;
use super::denials::ModelTransition;
use super::recoveries::Recovery;
use super::{DEVICES, History, Script, Step, tenant};
use crate::model::SeededRng;
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::promises::{Basis, Provenance};
use crate::model::steps::name;
use crate::recovery::RecoveryStep;
use crate::recovery::reports::ChangesSinceRecovery;
use crate::{limits, *};
use revoq_credentials::*;

/// The device that the rule names for a certificate that was registered by hand. No step denies it.
const OTHER_DEVICE: usize = DEVICES;

const GRANTS: [Step; 4] =
    [History::use_first, History::use_first, History::create_device, History::issue_jwt];
const CHANGES: [Step; 6] = [
    History::use_first,
    History::change_device,
    History::change_device,
    |history, _| history.change_certificate(),
    |history, _| history.reactivate_label(),
    |history, _| history.come_online(),
];

impl Script {
    pub(in crate::model) fn around_recovery(seed: u64) -> Script {
        let phases: [(&[Step], usize); 7] = [
            (&[|history, _| history.trust_with_rule()], 1),
            (&GRANTS, 4),
            (&[|history, _| history.save()], 1),
            (&GRANTS, 3),
            (&CHANGES, 5),
            (&[History::register_and_recover], 1),
            (&CHANGES, 12),
        ];
        let mut random = SeededRng(seed);
        let mut steps = Vec::new();
        for (kinds, count) in phases {
            steps.extend(
                (0..count).map(|_| (kinds[random.below(kinds.len())], random.below(usize::MAX) as u64)),
            );
        }
        // A multiple of four starts in format 4.
        Script { seed: 4 * seed, steps }
    }
}

fn rule() -> FirstUse {
    let rule = FirstUse::new(false, Template::common_name(), [].into()).expect("the rule is valid");
    rule.with_options(FirstUseOptions { existing_devices: true, ..Default::default() })
}

fn device_selector(device: usize) -> Selector {
    Selector::Device { tenant: tenant(), name: name("d", device) }
}

impl History {
    fn trust_with_rule(&mut self) {
        let authority = Authority { first_use: Some(rule()), ..certificates::authority(ROOT) };
        self.cluster.commit(Operation::CreateAuthority { authority }).expect("the CA is new");
        self.change_jwt_issuer();
        self.save();
    }

    fn use_first(&mut self, device: usize) {
        self.register_under_rule(device, device);
    }

    /// Registers a certificate for which the rule names `named`. For another device, that is done by hand.
    fn register_under_rule(&mut self, device: usize, named: usize) {
        // At the limit, a deletion would make room for a lost certificate, which no denial has refused.
        let owned = self.clients.iter().zip(&self.promises.credentials);
        let owned =
            owned.filter(|(client, origin)| client.certificate().is_some() && origin.device == device);
        if owned.count() as u64 >= u64::from(limits::CERTIFICATES_PER_DEVICE_MAX) {
            return;
        }
        let leaf = certificates::leaf(
            ROOT,
            &certificates::serial(self.clients.len()),
            None,
            named,
            self.cluster.time,
        );
        let Ok(placed) = plan::place_certificate(&self.cluster.store, &tenant(), &leaf.der, &[]) else {
            return;
        };
        let taken = Some(Taken { needs_approval: false, labels: Labels::new(), twin: None });
        let presented = NewCertificate {
            authority: placed.authority,
            registration: Some(placed.registration),
            taken,
            ..leaf
        };
        let (how, added) = if device == named {
            ("registered on first use", presented.clone())
        } else {
            (
                "registered by hand",
                NewCertificate { device: name("d", device), taken: None, ..presented.clone() },
            )
        };
        if self.cluster.commit(Operation::AddCertificate { certificate: Box::new(added) }).is_ok() {
            let provenance = Provenance { device, signers: vec![Basis::Ca(ROOT)], ..Provenance::default() };
            self.add_client(Held::Certificate(ROOT, Box::new(presented)), provenance, how);
        }
    }

    fn is_denied(&self, device: usize) -> bool {
        self.promises.confirmed.bans.iter().any(|(basis, _)| *basis == Basis::Device(device))
    }

    fn register_and_recover(&mut self, device: usize) {
        if !self.is_denied(device) {
            self.register_under_rule(device, OTHER_DEVICE);
        }
        self.deliver_events();
        if self.random.one_in(2) { self.recover_by(Recovery::ForceWithLateReport) } else { self.recover() }
    }

    /// The operator suspends and reactivates the active devices. The report arrives in between, or afterwards.
    pub(super) fn report_late(&mut self) -> bool {
        let mut later = ChangesSinceRecovery::default();
        let is_active =
            |device: &usize| self.device(*device).is_some_and(|row| !row.status.state.is_denied());
        let active: Vec<usize> = (0..DEVICES).filter(is_active).collect();
        self.change_devices(&active, Transition::Suspend);
        let (before, after): (Vec<usize>, Vec<usize>) =
            active.into_iter().partition(|device| self.is_denied(*device) || self.random.one_in(2));
        self.change_devices(&before, Transition::Reactivate);
        self.cluster.events.iter().for_each(|event| later.record(event, false));
        let is_complete = self.cluster.repeat_denials_of(&self.view, &later);
        self.change_devices(&after, Transition::Reactivate);
        is_complete
    }

    fn change_devices(&mut self, devices: &[usize], transition: Transition) {
        for selector in devices.iter().copied().map(device_selector) {
            // The report may have revoked the device.
            _ = self.cluster.commit(Operation::Transition { selector, transition, comment: String::new() });
        }
    }

    fn change_device(&mut self, device: usize) {
        self.confirm_recovery();
        let change = self.draw_transition();
        self.change_selected(change, device_selector(device), vec![Basis::Device(device)]);
    }

    /// The operator leaves lost certificates to the rule, by opening the cluster or, in format 4, by setting the rule.
    fn confirm_recovery(&mut self) {
        if !std::mem::take(&mut self.is_unconfirmed) {
            return;
        }
        let other: DeviceName = name("d", OTHER_DEVICE);
        for (client, origin) in self.clients.iter().zip(&mut self.promises.credentials) {
            if client.certificate().is_some_and(|(_, presented)| presented.device == other)
                && client.row(&self.cluster).is_none_or(|row| *row.device() == other)
            {
                self.trace.push(format!("device {} gives up a lost certificate", origin.device));
                origin.device = OTHER_DEVICE;
            }
        }
        let confirm = match query::has_format_5(&self.cluster.store).expect(READ_SUCCEEDS) {
            true => RecoveryStep::NoteReplay(None).into(),
            false => Operation::SetFirstUse {
                tenant: tenant(),
                authority: name("a", ROOT),
                first_use: Some(rule()),
            },
        };
        self.cluster.commit(confirm).expect("the authority exists");
    }

    fn change_certificate(&mut self) {
        let change = self.draw_transition();
        if let Some(index) = self.pick(|client| client.certificate().is_some())
            && let Some(id) = self.certificate_id(index)
        {
            self.change_selected(change, Selector::Id(id), vec![Basis::Credential(index)]);
        }
    }

    fn reactivate_label(&mut self) {
        self.confirm_recovery();
        let (selector, selected) = self.labelled();
        let change = ModelTransition { transition: Transition::Reactivate, ban: None };
        self.change_selected(change, selector, selected);
    }

    fn change_selected(&mut self, change: ModelTransition, selector: Selector, selected: Vec<Basis>) {
        let how = selector.to_string();
        let operation =
            Operation::Transition { selector, transition: change.transition, comment: String::new() };
        self.commit_transition(change, &how, operation, selected);
    }
}
