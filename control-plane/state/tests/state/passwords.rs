//! Passwords: setting, replacement and state transitions, by example and against a naive model.

use std::collections::BTreeMap;

use proptest::prelude::*;
use revoq_credentials::limits::{DENIED_AFTER_EXPIRY_MS, PASSWORDS_PER_DEVICE_MAX};
use revoq_credentials::login::IMPORT_REMOVAL_COMMENT;
use revoq_credentials::*;
use revoq_state::recovery::replay;
use revoq_state::*;

use crate::support::*;

fn verifier(number: u8) -> Verifier {
    Verifier::new(vec![number; 16], 4_096, [number; 32], [!number; 32]).expect("in range")
}

pub(crate) fn set(username: &str, device: &str, number: u8) -> Operation {
    let new = NewPassword {
        tenant: TenantName::default(),
        username: name(username),
        device: name(device),
        verifier: verifier(number),
        client_id: None,
        as_token: None,
    };
    Operation::SetPassword { password: Box::new(new) }
}

fn selector(username: &str) -> Selector {
    Selector::Password { tenant: TenantName::default(), username: name(username) }
}

fn password(plane: &TestControlPlane, username: &str) -> Option<Password> {
    query::password(&plane.store, &TenantName::default(), &name(username)).expect("reads")
}

fn secret(fingerprint: Fingerprint) -> SecretCredential {
    SecretCredential { kind: SecretKind::Password, fingerprint, not_after: None }
}

fn verdict(
    plane: &TestControlPlane,
    fingerprint: Fingerprint,
    certificate: Option<&NewCertificate>,
) -> AdmissionVerdict {
    let of = certificate.map_or_else(|| anonymous("default"), principal);
    let principal = Principal { secret: Some(secret(fingerprint)), ..of };
    plane.view.verdict(&principal, plane.time)
}

fn denied_as(state: State) -> AdmissionVerdict {
    AdmissionVerdict::Deny(RejectionCause::Password(state))
}

/// A cluster that does not require client certificates.
fn plane() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    plane.run(set_setting("client_certificate", Some("optional"))).expect("sets");
    plane
}

#[test]
fn an_import_cannot_delete_a_password_that_was_denied_meanwhile() {
    let remove = |username| Operation::Transition {
        selector: selector(username),
        transition: Transition::Delete,
        comment: IMPORT_REMOVAL_COMMENT.to_owned(),
    };
    for denial in [Transition::Suspend, REVOKE] {
        let mut plane = plane();
        for username in ["early", "denied", "active"] {
            plane.run(set(username, "d1", 1)).expect("sets");
        }
        for username in ["early", "denied"] {
            plane.transition(selector(username), denial).expect("denies");
        }
        plane.run(remove("early")).expect("replicas of release 0.3.0 delete it");
        plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
        let refusal = plane.run(remove("denied")).expect_err("the denial would be lost");
        assert!(refusal.to_string().contains("repeat the import"), "{refusal}");
        plane.run(remove("active")).expect("deletes");
        plane.transition(selector("denied"), Transition::Delete).expect("an operator may delete it");
    }
}

#[test]
fn a_password_is_set_used_and_denied() {
    let mut plane = plane();
    plane.run(set("pump", "d1", 1)).expect("sets");
    let first = password(&plane, "pump").expect("exists");
    assert_eq!((first.status, first.device.as_str()), (Status::INACTIVE, "d1"));
    let key = Password::look_up_key(&first.tenant, &first.username);
    assert_eq!(plane.changes(), [Change::Registered(key)], "cached lookups are invalidated");
    assert_eq!(plane.counts().passwords, 1);
    assert_eq!(verdict(&plane, first.fingerprint, None), AdmissionVerdict::Allow);
    let used = Operation::RecordUsage { used: vec![first.fingerprint], time: START };
    plane.run(used).expect("records");
    assert_eq!(plane.last_entry().subject, "password default/pump of device default/d1");
    assert_eq!(password(&plane, "pump").expect("exists").status, Status::ACTIVE);
    plane.transition(selector("pump"), Transition::Suspend).expect("suspends");
    assert_eq!(plane.affected, [AffectedPrincipals::Credential(first.fingerprint)]);
    let suspended = denied_as(State::Suspended);
    assert_eq!(verdict(&plane, first.fingerprint, None), suspended);
    plane.transition(selector("pump"), Transition::Reactivate).expect("reactivates");
    assert_eq!(verdict(&plane, first.fingerprint, None), AdmissionVerdict::Allow);
    plane.transition(selector("pump"), REVOKE).expect("revokes");
    let error = plane.run(set("pump", "d1", 2)).expect_err("revocation is final").to_string();
    assert_eq!(error, "password default/pump is revoked; delete it first");
    plane.transition(selector("pump"), Transition::Delete).expect("deletes");
    assert_eq!(password(&plane, "pump"), None);
    assert_eq!(plane.counts().passwords, 0);
    plane.run(set("pump", "d2", 2)).expect("the name is free");
    let second = password(&plane, "pump").expect("exists").fingerprint;
    assert_eq!(verdict(&plane, second, None), AdmissionVerdict::Allow);
    let deleted = denied_as(State::Deleted);
    assert_eq!(verdict(&plane, first.fingerprint, None), deleted, "the old password stays denied");
}

#[test]
fn a_new_password_denies_the_previous_one() {
    let mut plane = plane();
    plane.run(set("pump", "d1", 1)).expect("sets");
    let first = password(&plane, "pump").expect("exists").fingerprint;
    let error = plane.run(set("pump", "d2", 2)).expect_err("d1 owns the username").to_string();
    assert!(error.starts_with("password default/pump is device d1's; give another username"), "{error}");
    plane.run(set("pump", "d1", 1)).expect("even the same verifier makes another credential");
    let second = password(&plane, "pump").expect("exists").fingerprint;
    assert!(plane.affected.contains(&AffectedPrincipals::Credential(first)), "its sessions are re-evaluated");
    assert_eq!(verdict(&plane, first, None), denied_as(State::Suspended));
    assert_eq!(verdict(&plane, second, None), AdmissionVerdict::Allow);
    plane.transition(selector("pump"), Transition::Suspend).expect("suspends");
    plane.run(set("pump", "d1", 3)).expect("sets");
    let third = password(&plane, "pump").expect("exists");
    assert_eq!(third.status.state, State::Suspended, "a new password stays suspended");
    assert_eq!(verdict(&plane, third.fingerprint, None), denied_as(State::Suspended));
    assert_eq!((plane.counts().passwords, plane.counts().denied), (1, 3));
    plane.time = plane.time.plus(DENIED_AFTER_EXPIRY_MS + 2 * DAY);
    plane.run(set("valve", "d1", 4)).expect("prunes");
    assert_eq!(plane.counts().denied, 1, "only replaced passwords are pruned");
}

#[test]
fn device_label_and_tenant_selectors_apply_to_passwords() {
    let mut plane = plane();
    plane.run(create_device("default", "d1", &[("site", "north")])).expect("creates");
    let certificate = plane.add("d1", 1, Some("ca"));
    plane.run(set("pump", "d1", 1)).expect("sets");
    let fingerprint = password(&plane, "pump").expect("exists").fingerprint;
    let both = |plane: &TestControlPlane| (plane.verdict(&certificate), verdict(plane, fingerprint, None));
    let outcome = plane.transition(device("d1"), Transition::Suspend).expect("suspends");
    assert_eq!(outcome.changed, 2);
    let state = State::Suspended;
    let denied = (AdmissionVerdict::Deny(RejectionCause::Certificate(state)), denied_as(state));
    assert_eq!(both(&plane), denied);
    plane.transition(device("d1"), Transition::Reactivate).expect("reactivates");
    assert_eq!(both(&plane), (AdmissionVerdict::Allow, AdmissionVerdict::Allow));
    let label = Selector::Label { tenant: name("default"), key: name("site"), value: name("north") };
    assert_eq!(plane.transition(label.clone(), Transition::Suspend).expect("suspends").changed, 2);
    assert_eq!(both(&plane), denied);
    plane.transition(label, Transition::Reactivate).expect("reactivates");
    let tenant = Selector::Tenant(TenantName::default());
    assert_eq!(plane.transition(tenant.clone(), Transition::Suspend).expect("suspends").changed, 2);
    assert_eq!(verdict(&plane, fingerprint, None), AdmissionVerdict::Deny(RejectionCause::Tenant(state)));
    plane.transition(tenant, Transition::Reactivate).expect("reactivates");
    plane.transition(device("d1"), Transition::Delete).expect("deletes");
    assert_eq!(verdict(&plane, fingerprint, None), denied_as(State::Deleted));
    assert_eq!((password(&plane, "pump"), plane.counts().passwords), (None, 0));
}

#[test]
fn a_session_with_certificate_and_password_is_denied_by_either() {
    let mut plane = TestControlPlane::new();
    let certificate = plane.add("d1", 1, Some("ca"));
    plane.run(set("pump", "d1", 1)).expect("sets");
    let fingerprint = password(&plane, "pump").expect("exists").fingerprint;
    let required = AdmissionVerdict::Deny(RejectionCause::CertificateRequired);
    assert_eq!(verdict(&plane, fingerprint, None), required, "a certificate is still required");
    let both = |plane: &TestControlPlane| verdict(plane, fingerprint, Some(&certificate));
    assert_eq!(both(&plane), AdmissionVerdict::Allow);
    plane.transition(selector("pump"), Transition::Suspend).expect("suspends");
    assert_eq!(both(&plane), denied_as(State::Suspended));
    plane.transition(selector("pump"), Transition::Reactivate).expect("reactivates");
    plane.transition(Selector::Id(certificate.id), REVOKE).expect("revokes");
    assert_eq!(both(&plane), AdmissionVerdict::Deny(RejectionCause::Certificate(State::Revoked)));
}

#[test]
fn lists_are_sorted_by_username_and_filtered() {
    let mut plane = plane();
    for (username, device) in [("c", "d1"), ("a", "d2"), ("b", "d1")] {
        plane.run(set(username, device, 1)).expect("sets");
    }
    plane.transition(selector("c"), Transition::Suspend).expect("suspends");
    let list = |device: Option<&str>, state| {
        let filter = query::PasswordFilter { device: device.map(name), state };
        let page = query::list_passwords(&plane.store, &TenantName::default(), &filter, 10, None);
        let items = page.expect("reads").items;
        items.iter().map(|password| password.username.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(list(None, None), "a b c");
    assert_eq!(list(Some("d1"), None), "b c");
    assert_eq!(list(Some("d1"), Some(State::Suspended)), "c");
    assert_eq!(list(None, Some(State::Inactive)), "a b");
}

#[test]
fn invalid_password_commands_are_refused() {
    let mut plane = plane();
    for number in 0..PASSWORDS_PER_DEVICE_MAX {
        plane.run_unchecked(set(&format!("u{number}"), "d1", 1)).expect("sets");
    }
    let error = plane.run(set("more", "d1", 1)).expect_err("too many");
    assert!(matches!(error, Refusal::Limit { ref name, .. } if name == "passwords_per_device_max"));
    plane.run(set("u0", "d1", 2)).expect("a replacement does not count towards the limit");
    let Operation::SetPassword { mut password } = set("x", "d2", 1) else { panic!("sets") };
    for wrong in ["".to_owned(), "x".repeat(1_025)] {
        password.client_id = Some(wrong);
        let refused = plane.run(Operation::SetPassword { password: password.clone() });
        assert!(refused.expect_err("refused").to_string().starts_with("client id"));
    }
    plane.transition(device("d1"), REVOKE).expect("revokes");
    plane.run(set("u0", "d1", 3)).expect_err("the device is revoked");
    plane.transition(selector("nobody"), Transition::Suspend).expect_err("unknown username");
}

#[test]
fn verifiers_have_ranges_and_are_not_printed() {
    let of = |salt: usize, iterations| Verifier::new(vec![7; salt], iterations, [7; 32], [7; 32]);
    for (salt, iterations) in [(8, 4_096), (64, 1_000_000)] {
        of(salt, iterations).expect("at the limit");
    }
    for (salt, iterations) in [(7, 4_096), (65, 4_096), (8, 4_095), (8, 1_000_001)] {
        of(salt, iterations).expect_err("out of range");
    }
    assert_eq!(format!("{:?}", verifier(7)), "Verifier { iterations: 4096, .. }");
    let command = Command::new("alice", START, set("pump", "d1", 7));
    assert!(!format!("{command:?}").contains("7, 7"), "{command:?}");
    for text in ["", " a", "a ", "a\nb", "a\u{202e}b", "a\u{0}", &"x".repeat(129)] {
        text.parse::<Username>().expect_err(text);
    }
    for text in ["a,b=c", "user@example.org", "a b", "a/b", &"ä".repeat(128)] {
        text.parse::<Username>().expect(text);
    }
}

const DEVICES: [&str; 2] = ["d1", "d2"];
const USERNAMES: [&str; 3] = ["a", "b", "c"];

/// Tracks each username's fingerprint, status and device, and the final state of each replaced or deleted
/// password.
#[derive(Default)]
struct PasswordModel {
    devices: BTreeMap<&'static str, Status>,
    passwords: BTreeMap<&'static str, (Fingerprint, Status, &'static str)>,
    ended: BTreeMap<Fingerprint, State>,
}

impl PasswordModel {
    fn set(&mut self, username: &'static str, device: &'static str, fingerprint: Fingerprint) {
        self.devices.entry(device).or_insert(Status::ACTIVE);
        let mut status = Status::INACTIVE;
        if let Some((before, kept, _)) = self.passwords.remove(username) {
            self.ended.insert(before, State::Suspended);
            if kept.state == State::Suspended {
                status = kept;
            }
        }
        self.passwords.insert(username, (fingerprint, status, device));
    }

    fn change_password(&mut self, username: &'static str, transition: Transition) {
        let (fingerprint, status, _) = self.passwords.get_mut(username).expect("exists");
        *status = status.apply(transition).expect("the transition is legal");
        if transition == Transition::Delete {
            self.ended.insert(*fingerprint, State::Deleted);
            self.passwords.remove(username);
        }
    }

    fn change_device(&mut self, device: &'static str, transition: Transition) {
        let status = self.devices.get_mut(device).expect("exists");
        *status = status.apply(transition).expect("the transition is legal");
        if transition == Transition::Delete {
            self.devices.remove(device);
            let gone = self.passwords.extract_if(.., |_, (_, _, owner)| *owner == device);
            self.ended.extend(gone.map(|(_, (fingerprint, _, _))| (fingerprint, State::Deleted)));
        }
    }

    fn expected(&self) -> impl Iterator<Item = (Fingerprint, AdmissionVerdict)> + '_ {
        let of = |state: State| match state.is_denied() {
            true => denied_as(state),
            false => AdmissionVerdict::Allow,
        };
        let there = self.passwords.values().map(move |(fingerprint, own, device)| {
            let above = self.devices[device].state;
            (*fingerprint, of(if above.is_denied() { own.state.max(above) } else { own.state }))
        });
        there.chain(self.ended.iter().map(move |(fingerprint, state)| (*fingerprint, of(*state))))
    }
}

fn step(
    plane: &mut TestControlPlane,
    model: &mut PasswordModel,
    [kind, a, b, c]: [u8; 4],
) -> Result<(), TestCaseError> {
    let username = USERNAMES[usize::from(a) % 3];
    let device_name = DEVICES[usize::from(b) % 2];
    let transition = TRANSITIONS[usize::from(c) % 4];
    let before = plane.view.clone();
    match kind % 8 {
        0..=2 => {
            if plane.run(set(username, device_name, c)).is_ok() {
                let fingerprint = password(plane, username).expect("was set").fingerprint;
                model.set(username, device_name, fingerprint);
            }
        }
        3..=5 => {
            if plane.transition(selector(username), transition).is_ok() {
                model.change_password(username, transition);
            }
        }
        6 => {
            if plane.transition(device(device_name), transition).is_ok() {
                model.change_device(device_name, transition);
            }
        }
        _ => {
            let used = model.passwords.values().map(|(fingerprint, _, _)| *fingerprint).collect();
            plane.run(Operation::RecordUsage { used, time: plane.time }).expect("records");
            for (_, status, _) in model.passwords.values_mut() {
                *status = status.used().unwrap_or(*status);
            }
        }
    }
    for (fingerprint, expected) in model.expected() {
        prop_assert_eq!(verdict(plane, fingerprint, None), expected);
        let principal = Principal { secret: Some(secret(fingerprint)), ..anonymous("default") };
        let changed = before.verdict(&principal, plane.time) != expected;
        prop_assert!(!changed || plane.affected.contains(&AffectedPrincipals::Credential(fingerprint)));
    }
    prop_assert_eq!(plane.counts().passwords, model.passwords.len() as u64);
    prop_assert_eq!(plane.counts().denied, plane.view.denied_len() as u64);
    for (username, (_, status, _)) in &model.passwords {
        prop_assert_eq!(password(plane, username).expect("exists").status, *status);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// After each command, [`TestControlPlane::run`] also compares the view with one built from a snapshot.
    #[test]
    fn the_view_agrees_with_a_naive_model(steps in prop::collection::vec(any::<[u8; 4]>(), 1..60)) {
        let mut plane = plane();
        let mut model = PasswordModel::default();
        for parts in steps {
            step(&mut plane, &mut model, parts)?;
        }
    }

    /// Replicas that apply the same commands write the same bytes.
    #[test]
    fn equal_commands_give_equal_bytes(steps in prop::collection::vec(any::<[u8; 4]>(), 1..30)) {
        let mut one = plane();
        let mut two = plane();
        let mut of_one = PasswordModel::default();
        let mut of_two = PasswordModel::default();
        for parts in steps {
            step(&mut one, &mut of_one, parts)?;
            step(&mut two, &mut of_two, parts)?;
        }
        prop_assert!(one.store.rows().eq(two.store.rows()));
    }
}

#[test]
fn extended_usernames_need_a_feature_and_are_replayed_whole() {
    let suspend = |username| change_state(selector(username), Transition::Suspend);
    let mut plane = TestControlPlane::new();
    for username in ["pump", "pump 7", "a/b", "ä", "pump of device default/d1"] {
        for operation in [set(username, "d1", 1), suspend(username)] {
            assert_eq!(
                operation.features().any(|needed| needed == Feature::ImportedPasswords),
                username != "pump"
            );
            plane.run(operation).expect("applies");
        }
        let mut entries = query::audit(&plane.store, 0, 1_000).expect("reads");
        let entry = AuditEntry { record: None, ..entries.pop().expect("an entry") };
        let replayed = replay::action_for(&entry).expect("intact").operation;
        assert!(
            matches!(replayed, Some(Operation::Transition { selector: found, .. }) if found == selector(username))
        );
    }
}
