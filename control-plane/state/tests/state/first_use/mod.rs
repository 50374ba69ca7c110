//! Certificates and devices that an external authority's first-use rule registers.

mod format_5;
mod manual;

use std::collections::BTreeMap;

use proptest::prelude::*;
use revoq_credentials::*;
use revoq_state::recovery::{RecoveryStep, epoch};
use revoq_state::*;

use crate::epochs::{confirm_time, finalize, finalized, migrated};
use crate::replay::{copy, replay, restore};
use crate::support::*;

fn rule(needs_approval: bool) -> FirstUse {
    let site = (name("site"), "${dn.L}".parse().expect("a template"));
    FirstUse::new(needs_approval, Template::common_name(), [site].into()).expect("a rule")
}

/// Returns a control plane with the external authority `factory`, which has a first-use rule.
fn plane(needs_approval: bool) -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    trust(&mut plane, "factory", Some(rule(needs_approval)));
    plane
}

fn params(common_name: &str) -> rcgen::CertificateParams {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
    params
}

/// A self-signed DER certificate.
fn der(common_name: &str) -> Vec<u8> {
    params(common_name)
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
        .expect("signs")
        .der()
        .to_vec()
}

fn trust(plane: &mut TestControlPlane, named: &str, first_use: Option<FirstUse>) {
    trust_as(plane, named, named, first_use);
}

fn trust_as(plane: &mut TestControlPlane, named: &str, common_name: &str, first_use: Option<FirstUse>) {
    add_authority(plane, named, common_name, first_use);
    update_aliases(plane, named);
}

fn add_authority(plane: &mut TestControlPlane, named: &str, common_name: &str, first_use: Option<FirstUse>) {
    let der = der(common_name);
    let row = authority("default", named);
    let external = Authority { sealed_key: None, first_use, fingerprint: Fingerprint::of(&der), der, ..row };
    plane.run(Operation::CreateAuthority { authority: external }).expect("trusts");
}

fn set_rule(plane: &mut TestControlPlane, first_use: Option<FirstUse>) {
    let tenant = TenantName::default();
    let authority = name("factory");
    plane.run(Operation::SetFirstUse { tenant, authority, first_use }).expect("sets the rule");
    update_aliases(plane, "factory");
}

/// Does the leader's work after new templates in a recovered cluster, and returns the number of commands.
fn update_aliases(plane: &mut TestControlPlane, named: &str) -> usize {
    let row = authority("default", named);
    let mut commands = 0;
    while query::has_alias_update(&plane.store, &row).expect("reads") {
        let tenant = TenantName::default();
        let authority = name(named);
        plane
            .run_unchecked(Operation::FinishLinking { tenant, authority, scanned: None })
            .expect("takes a step");
        commands += 1;
    }
    commands
}

fn aliases(plane: &TestControlPlane) -> u64 {
    query::alias_count(&plane.store).expect("reads")
}

fn newcomer(
    plane: &TestControlPlane,
    device: &str,
    number: u32,
    by: &str,
    needs_approval: bool,
) -> NewCertificate {
    let labels = [(name("site"), name("north"))].into();
    let taken = Taken { needs_approval, labels, twin: None };
    NewCertificate {
        authority: Some(name(by)),
        registration: Some(Registration::default()),
        taken: Some(taken),
        ..certificate("default", device, number, None, plane.time)
    }
}

fn register(plane: &mut TestControlPlane, new: &NewCertificate) -> Result<Outcome, Refusal> {
    plane.run(add_certificate(new))
}

fn refused(plane: &mut TestControlPlane, new: &NewCertificate, expected: &str) {
    let refusal = register(plane, new).expect_err(expected).to_string();
    assert!(refusal.contains(expected), "{refusal}");
}

fn device_row(plane: &TestControlPlane, named: &str) -> Device {
    let found = query::device(&plane.store, &TenantName::default(), &name(named));
    found.expect("reads").expect("exists")
}

fn awaits_approval(plane: &TestControlPlane, new: &NewCertificate) -> bool {
    let row = plane.certificate(new).expect("exists");
    query::awaits_approval(&plane.store, &row).expect("reads")
}

#[test]
fn the_first_certificate_creates_the_device_and_others_join_it() {
    let mut plane = plane(false);
    let first = newcomer(&plane, "pump", 1, "factory", false);
    let second = newcomer(&plane, "pump", 2, "factory", false);
    for new in [&first, &second] {
        register(&mut plane, new).expect("registers");
        assert_eq!(plane.last_entry().action, "register.on-first-use");
        assert_eq!((plane.verdict(new), plane.state(new)), (AdmissionVerdict::Allow, State::Inactive));
    }
    let device = device_row(&plane, "pump");
    assert_eq!((device.made_by, device.certificates), (Some(name("factory")), 2));
    assert_eq!(device.labels, [(name("site"), name("north"))].into());
}

#[test]
fn a_rule_cannot_claim_a_device_that_it_did_not_create() {
    let mut plane = plane(false);
    trust(&mut plane, "other", Some(rule(false)));
    plane.run(create_device("default", "created", &[])).expect("creates");
    plane.add("issued", 1, Some("ca"));
    let of_other = newcomer(&plane, "taken", 2, "other", false);
    register(&mut plane, &of_other).expect("registers");
    for (number, device) in (10..).zip(["created", "issued", "taken"]) {
        let new = newcomer(&plane, device, number, "factory", false);
        refused(&mut plane, &new, &format!("`revoqctl certificate register '{device}' FILE`"));
        let by_hand = NewCertificate { taken: None, ..new };
        register(&mut plane, &by_hand).expect("manual registration is allowed");
    }
}

#[test]
fn reactivation_approves_a_pending_certificate() {
    let mut plane = plane(true);
    let new = newcomer(&plane, "pump", 1, "factory", true);
    register(&mut plane, &new).expect("registers");
    assert_eq!(plane.last_entry().action, "register.on-approval");
    assert_eq!(plane.verdict(&new), AdmissionVerdict::Deny(RejectionCause::Certificate(State::Suspended)));
    assert!(awaits_approval(&plane, &new) && device_row(&plane, "pump").status == Status::ACTIVE);
    plane.transition(Selector::Id(new.id), Transition::Reactivate).expect("approves");
    assert_eq!((plane.verdict(&new), plane.state(&new)), (AdmissionVerdict::Allow, State::Inactive));
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect("suspends");
    assert!(!awaits_approval(&plane, &new), "a later suspension is not a pending approval");
    plane.transition(Selector::Id(new.id), Transition::Delete).expect("deletes");
}

#[test]
fn first_use_does_not_bypass_a_denial() {
    let mut plane = plane(false);
    let new = |plane: &TestControlPlane, number| newcomer(plane, "pump", number, "factory", false);
    let first = new(&plane, 1);
    register(&mut plane, &first).expect("registers");
    plane.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    refused(
        &mut plane,
        &first,
        "was deleted; to let it in again: `revoqctl certificate register 'pump' FILE`",
    );

    plane.transition(device("pump"), Transition::Suspend).expect("suspends");
    let second = new(&plane, 2);
    register(&mut plane, &second).expect("joins the device");
    assert_eq!(plane.verdict(&second), AdmissionVerdict::Deny(RejectionCause::Certificate(State::Suspended)));
    plane.transition(device("pump"), REVOKE).expect("revokes");
    let third = new(&plane, 3);
    refused(&mut plane, &third, "device default/pump is revoked");

    let other = newcomer(&plane, "valve", 4, "factory", false);
    plane.transition(authority_selector("factory"), Transition::Suspend).expect("suspends");
    refused(&mut plane, &other, "authority default/factory is suspended");
    plane.transition(authority_selector("factory"), Transition::Reactivate).expect("reactivates");
    plane.transition(Selector::Tenant(TenantName::default()), REVOKE).expect("revokes");
    refused(&mut plane, &other, "tenant default is revoked");
}

#[test]
fn a_malleated_signature_does_not_bypass_a_denial() {
    let mut plane = plane(false);
    let first = newcomer(&plane, "pump", 1, "factory", false);
    register(&mut plane, &first).expect("registers");
    let twin = newcomer(&plane, "pump", 2, "factory", false);
    let taken = Taken { needs_approval: false, labels: Labels::new(), twin: Some(first.fingerprint) };
    let twin = NewCertificate { taken: Some(taken), ..twin };
    refused(&mut plane, &twin, &format!("is certificate {} with another signature", first.id));
    plane.transition(Selector::Id(first.id), REVOKE).expect("revokes");
    refused(&mut plane, &twin, "with another signature");
    plane.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    refused(&mut plane, &twin, "was deleted");
}

#[test]
fn the_current_rule_applies() {
    let mut plane = plane(false);
    let new = newcomer(&plane, "pump", 1, "factory", false);
    for first_use in [Some(rule(true)), None] {
        let tenant = TenantName::default();
        let authority = name("factory");
        plane.run(Operation::SetFirstUse { tenant, authority, first_use }).expect("changes the rule");
        refused(&mut plane, &new, "has another rule for certificates that are not registered");
    }
    let entry = query::audit(&plane.store, 0, 1_000).expect("reads");
    let entry = entry.iter().find(|entry| entry.action == "authority.registration").expect("exists");
    assert_eq!(entry.before, "registration on-first-use, device ${cn}, label site=${dn.L}");
    assert_eq!(entry.after, "registration on-approval, device ${cn}, label site=${dn.L}");

    let tenant = TenantName::default();
    let authority = name("ca");
    let first_use = Some(rule(false));
    let refusal =
        plane.run(Operation::SetFirstUse { tenant, authority, first_use }).expect_err("not external");
    assert!(refusal.to_string().contains("give the rule to an external authority"), "{refusal}");
}

#[test]
fn only_rules_need_the_feature() {
    let mut plane = TestControlPlane::new();
    let features = |plane: &TestControlPlane| query::features(&plane.store).expect("reads");
    trust(&mut plane, "factory", None);
    plane.add("pump", 1, None);
    assert!(features(&plane).is_empty());
    trust(&mut plane, "line", Some(rule(false)));
    assert_eq!(features(&plane), ["first-use"]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_device_accepts_first_use_certificates_only_from_its_creator(
        steps in proptest::collection::vec((0..5_u8, 0..3_usize, 0..2_usize), 1..60),
    ) {
        let mut plane = plane(false);
        trust(&mut plane, "other", Some(rule(false)));
        let mut makers: BTreeMap<&str, Option<&str>> = BTreeMap::new();
        for (number, (kind, at, by)) in (1..).zip(steps) {
            let of = ["d1", "d2", "d3"][at];
            let by = ["factory", "other"][by];
            match kind {
                0 => {
                    let created = plane.run(create_device("default", of, &[])).is_ok();
                    prop_assert_eq!(created, !makers.contains_key(of));
                    makers.entry(of).or_insert(None);
                }
                1 => {
                    let deleted = plane.transition(device(of), Transition::Delete).is_ok();
                    prop_assert_eq!(deleted, makers.remove(of).is_some());
                }
                _ => {
                    let new = newcomer(&plane, of, number, by, false);
                    let is_taken = *makers.entry(of).or_insert(Some(by)) == Some(by);
                    prop_assert_eq!(register(&mut plane, &new).is_ok(), is_taken, "{} by {}", of, by);
                }
            }
        }
    }
}

#[derive(minicbor::Encode)]
struct ReleasedDevice {
    #[n(0)]
    tenant: TenantName,
    #[n(1)]
    name: DeviceName,
    #[n(2)]
    labels: Labels,
    #[n(3)]
    status: Status,
    #[n(4)]
    created: Millis,
    #[n(5)]
    certificates: u32,
}

#[test]
fn rows_without_a_rule_keep_their_released_encoding() {
    let mut plane = TestControlPlane::new();
    plane.add("pump", 1, None);
    let Device { tenant, name, labels, status, created, certificates, .. } = device_row(&plane, "pump");
    let released = ReleasedDevice { tenant, name, labels, status, created, certificates };
    let encoded = minicbor::to_vec(device_row(&plane, "pump")).expect("encodes");
    assert_eq!(encoded, minicbor::to_vec(released).expect("encodes"));
    // An array's first byte says how many fields follow.
    let fields = |bytes: Vec<u8>| bytes[0] - 0x80;
    let external = Authority { sealed_key: None, ..authority("default", "factory") };
    assert_eq!(fields(minicbor::to_vec(authority("default", "ca")).expect("encodes")), 9);
    assert_eq!(fields(minicbor::to_vec(&external).expect("encodes")), 8);
    assert_eq!(fields(minicbor::to_vec(AuthorityView::from(&external)).expect("encodes")), 9);
    assert_eq!(fields(minicbor::to_vec(Registration::default()).expect("encodes")), 2);
    let certificate = certificate("default", "pump", 1, None, START);
    assert_eq!(fields(minicbor::to_vec(certificate).expect("encodes")), 12);
}

#[test]
fn a_rule_can_accept_existing_devices_that_have_its_labels() {
    let mut plane = plane(false);
    let accepting = rule(false).with_options(FirstUseOptions {
        existing_devices: true,
        direct_only: false,
        ..Default::default()
    });
    let tenant = TenantName::default();
    let first_use = Some(accepting.clone());
    let operation = Operation::SetFirstUse { tenant, authority: name("second"), first_use };
    assert!(operation.features().any(|feature| feature == Feature::FirstUseOptions));
    trust(&mut plane, "second", Some(accepting));
    let first = newcomer(&plane, "pump", 1, "factory", false);
    register(&mut plane, &first).expect("creates the device");
    let second = newcomer(&plane, "pump", 2, "second", false);
    for labels in [Labels::new(), [(name("site"), name("south"))].into()] {
        let taken = Some(Taken { needs_approval: false, labels, twin: None });
        refused(&mut plane, &NewCertificate { taken, ..second.clone() }, "did not make it");
    }
    register(&mut plane, &second).expect("has the same labels");
}

/// Forces a recovery, and confirms its time if the format allows that.
fn force(plane: &mut TestControlPlane) {
    crate::epochs::force(plane);
    if query::has_format_4(&plane.store).expect("reads") {
        confirm_time(plane);
    }
}

#[test]
fn a_slow_clock_at_a_recovery_does_not_make_a_lost_registration_look_new() {
    let mut plane = finalized();
    trust(&mut plane, "factory", Some(rule(false)));
    crate::epochs::force(&mut plane);
    plane.transition(north("site"), REVOKE).expect("denies");
    plane.time = plane.time.plus(DAY);
    let lost = newcomer(&plane, "pump", 1, "factory", false);
    refused(&mut plane, &lost, "predates a recovery");
    confirm_time(&mut plane);
    refused(&mut plane, &lost, "predates a recovery");
}

#[test]
fn a_fast_clock_before_a_recovery_does_not_make_a_new_device_look_kept() {
    let mut plane = finalized();
    let accepting = FirstUseOptions { existing_devices: true, direct_only: false, ..Default::default() };
    let now = plane.time;
    plane.time = now.plus(DAY);
    trust(&mut plane, "factory", Some(rule(false).with_options(accepting)));
    plane.time = now;
    let lost = newcomer(&plane, "pump", 1, "factory", false);
    force(&mut plane);
    plane.transition(north("site"), REVOKE).expect("denies");
    plane.run(create_device("default", "pump", &[("site", "north")])).expect("creates");
    refused(&mut plane, &lost, "predates a recovery");
}

#[test]
fn a_certificate_awaits_approval_again_after_an_undo() {
    let mut plane = finalized();
    crate::undo::use_format_7(&mut plane);
    trust(&mut plane, "factory", Some(rule(true)));
    let new = newcomer(&plane, "pump", 1, "factory", true);
    register(&mut plane, &new).expect("registers");
    let awaits = |plane: &TestControlPlane| {
        query::awaits_approval(&plane.store, &plane.certificate(&new).expect("exists")).expect("reads")
    };
    let revision = crate::undo::suspend(&mut plane, north("site"));
    assert!(!awaits(&plane));
    crate::undo::undo(&mut plane, revision);
    assert!(awaits(&plane));
}

#[test]
fn a_lost_registration_does_not_outlive_the_denial_of_its_device() {
    let label = Selector::Label { tenant: TenantName::default(), key: name("site"), value: name("north") };
    for (selector, transition) in
        [(device("pump"), Transition::Delete), (label.clone(), REVOKE), (label, Transition::Suspend)]
    {
        let mut plane = finalized();
        trust(&mut plane, "factory", Some(rule(false)));
        let [kept, lost, mut unrelated] = [("pump", 1), ("pump", 2), ("valve", 3)]
            .map(|(of, number)| newcomer(&plane, of, number, "factory", false));
        unrelated.taken.as_mut().expect("has a rule").labels.clear();
        register(&mut plane, &kept).expect("registers");
        force(&mut plane);
        plane.transition(selector.clone(), transition).expect("denies");
        plane.time = plane.time.plus(1);
        for new in [newcomer(&plane, "pump", 4, "factory", false), unrelated] {
            register(&mut plane, &new).expect("it is newer than the recovery, or of another device");
        }
        refused(&mut plane, &lost, "predates a recovery");
        if transition == Transition::Suspend {
            plane.transition(selector, Transition::Reactivate).expect("reactivates");
            register(&mut plane, &lost).expect("the suspension has ended");
        } else {
            register(&mut plane, &NewCertificate { taken: None, ..lost }).expect("this is a new grant");
        }
    }
}

#[test]
fn a_denial_by_time_or_label_reaches_a_device_that_a_recovery_lost() {
    let tenant = TenantName::default();
    let time = START.plus(30_000);
    let by_time = |authority| Selector::IssuedBefore { tenant: tenant.clone(), authority, time };
    let by_label = Selector::Label { tenant: tenant.clone(), key: name("site"), value: name("north") };
    for selector in [by_time(None), by_time(Some(name("factory"))), by_label] {
        for transition in [REVOKE, Transition::Suspend] {
            let mut plane = finalized();
            trust(&mut plane, "factory", Some(rule(false)));
            let [returned, absent] = [("pump", 1), ("valve", 2)]
                .map(|(of, number)| newcomer(&plane, of, number, "factory", false));
            force(&mut plane);
            set_rule(&mut plane, Some(rule(false)));
            register(&mut plane, &returned).expect("nothing is denied yet");
            plane.transition(selector.clone(), transition).expect("denies");
            assert!(plane.state(&returned).is_denied(), "{selector}");
            refused(&mut plane, &absent, "predates a recovery");

            plane.time = plane.time.plus(1);
            let newer = newcomer(&plane, "fan", 3, "factory", false);
            register(&mut plane, &newer).expect("it is newer than the recovery");
            if transition == Transition::Suspend {
                plane.transition(selector.clone(), Transition::Reactivate).expect("reactivates");
                register(&mut plane, &absent).expect("the suspension has ended");
                assert!(!plane.state(&returned).is_denied(), "{selector}");
            } else {
                set_rule(&mut plane, Some(rule(true)));
                let taken = absent.taken.clone().map(|taken| Taken { needs_approval: true, ..taken });
                refused(&mut plane, &NewCertificate { taken, ..absent }, "predates a recovery");
            }
        }
    }
}

#[test]
fn a_denial_by_label_succeeds_if_only_lost_devices_can_have_the_label() {
    let label = |key| Selector::Label { tenant: TenantName::default(), key: name(key), value: name("north") };
    let mut plane = finalized();
    trust(&mut plane, "factory", Some(rule(false)));
    let lost = newcomer(&plane, "pump", 1, "factory", false);
    force(&mut plane);
    plane.transition(label("other"), REVOKE).expect_err("no rule derives this label");
    plane.transition(label("site"), REVOKE).expect("denies");
    assert!(plane.event.is_some(), "broker nodes are not told");
    refused(&mut plane, &lost, "predates a recovery");
}

fn numbered_rule(number: usize) -> Option<FirstUse> {
    Some(rule_with(&format!("{number}-${{cn}}"), "site"))
}

#[test]
fn a_recovered_cluster_limits_the_templates_of_an_authority() {
    let mut plane = recovered(numbered_rule(0));
    let lost = newcomer(&plane, "pump", 1, "factory", false);
    (1..limits::PAST_RULES_MAX).for_each(|number| set_rule(&mut plane, numbered_rule(number)));
    let tenant = TenantName::default();
    let authority = name("factory");
    let excess =
        Operation::SetFirstUse { tenant, authority, first_use: numbered_rule(limits::PAST_RULES_MAX) };
    let refusal = plane.run(excess).expect_err("exceeds the limit").to_string();
    assert!(refusal.contains("past_rules_max"), "{refusal}");
    set_rule(&mut plane, None);
    set_rule(&mut plane, numbered_rule(0));
    register(&mut plane, &lost).expect("first use continues");
    plane.transition(authority_selector("factory"), Transition::Delete).expect("deletes");
}

#[test]
fn the_templates_of_a_deleted_authority_apply_only_to_its_ca() {
    for (common_name, is_rejected) in [("factory", true), ("unrelated", false)] {
        let own = rule_with("${cn}", "site");
        let mut plane = recovered(Some(own.clone()));
        trust_as(&mut plane, "retired", common_name, Some(rule_with("${cn}", "vendor")));
        plane.transition(authority_selector("retired"), Transition::Delete).expect("deletes");
        plane.transition(north("vendor"), REVOKE).expect("denies");
        let lost = pump(&plane, &own);
        assert_eq!(register(&mut plane, &lost).is_err(), is_rejected, "{common_name}");
    }
}

#[test]
fn templates_apply_if_their_authority_is_deleted_before_its_certificates_are_linked() {
    let own = rule_with("${cn}", "site");
    let mut plane = recovered(Some(own.clone()));
    let returned = pump(&plane, &own);
    register(&mut plane, &returned).expect("registers");
    add_authority(&mut plane, "renewed", "factory", Some(rule_with("${cn}", "vendor")));
    plane.transition(authority_selector("renewed"), Transition::Delete).expect("deletes");
    update_aliases(&mut plane, "renewed");
    assert_eq!(aliases(&plane), 1);
}

/// A recovered cluster that has trusted the authority `later`, and an older certificate of that authority.
fn with_later_authority(rule: &FirstUse) -> (TestControlPlane, NewCertificate) {
    let mut plane = recovered(Some(rule_with("old-${cn}", "vendor")));
    trust(&mut plane, "later", Some(rule.clone()));
    let returned = NewCertificate { authority: Some(name("later")), ..pump(&plane, rule) };
    (plane, returned)
}

fn confirm_issuers(plane: &mut TestControlPlane, named: &str) -> Result<Outcome, Refusal> {
    plane.run(Operation::ConfirmIssuers { tenant: TenantName::default(), authority: name(named) })
}

#[test]
fn a_later_authority_rejects_what_other_templates_deny_until_its_issuers_are_confirmed() {
    let (mut plane, returned) = with_later_authority(&rule_with("${cn}", "site"));
    plane.transition(north("vendor"), REVOKE).expect("denies");
    refused(&mut plane, &returned, "revoqctl authority confirm-issuers later");
    confirm_issuers(&mut plane, "later").expect("confirms");
    register(&mut plane, &returned).expect("registers");
}

fn by_authority(plane: &TestControlPlane, named: &str, is_by_time: bool) -> Selector {
    let tenant = TenantName::default();
    let authority = Some(name(named));
    let time = plane.time.plus(60_000);
    if is_by_time { Selector::IssuedBefore { tenant, authority, time } } else { authority_selector(named) }
}

#[test]
fn a_denial_by_another_authority_rejects_the_certificates_of_a_later_one() {
    for is_by_time in [false, true] {
        let (mut plane, returned) = with_later_authority(&rule_with("old-${cn}", "vendor"));
        plane.transition(by_authority(&plane, "factory", is_by_time), REVOKE).expect("denies");
        refused(&mut plane, &returned, "confirm-issuers later");
    }
}

#[test]
fn a_denial_by_authority_and_time_outlasts_the_authority() {
    for (common_name, is_rejected) in [("factory", true), ("unrelated", false)] {
        let own = rule_with("${cn}", "site");
        let mut plane = recovered(Some(own.clone()));
        trust_as(&mut plane, "retired", common_name, None);
        confirm_issuers(&mut plane, "factory").expect("confirms");
        plane.transition(by_authority(&plane, "retired", true), REVOKE).expect("denies");
        plane.transition(authority_selector("retired"), Transition::Delete).expect("deletes");
        let lost = pump(&plane, &own);
        assert_eq!(register(&mut plane, &lost).is_err(), is_rejected, "{common_name}");
    }
}

/// A DER certificate whose issuer matches `issuer` by name.
fn der_below(subject: &str, issuer: &str) -> Vec<u8> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    params(subject).signed_by(&key, &rcgen::Issuer::new(params(issuer), &key)).expect("signs").der().to_vec()
}

fn announce(plane: &mut TestControlPlane, subject: &str, issuer: &str) {
    let intermediate = KnownIntermediate { tenant: TenantName::default(), der: der_below(subject, issuer) };
    plane.run(RecoveryStep::Announce(intermediate).into()).expect("announces");
}

#[test]
fn only_another_issuer_of_a_known_ca_restarts_new_templates() {
    for (subject, restarts) in [("line", false), ("factory", true)] {
        let mut plane = recovered(Some(rule_with("${cn}", "site")));
        let row = authority("default", "factory");
        let first_use = Some(rule_with("${cn}", "region"));
        let tenant = TenantName::default();
        let authority = name::<AuthorityName>("factory");
        let change =
            Operation::SetFirstUse { tenant: tenant.clone(), authority: authority.clone(), first_use };
        let scanned = Some(plane.run(change).expect("sets the rule").revision);
        announce(&mut plane, subject, "other");
        plane.run_unchecked(Operation::FinishLinking { tenant, authority, scanned }).expect("takes a step");
        assert_eq!(query::has_alias_update(&plane.store, &row).expect("reads"), restarts, "{subject}");
        assert!(!query::is_linked(&plane.store, &row.tenant).expect("reads"), "the scan lacked {subject}");
    }
}

#[test]
fn only_a_recovered_cluster_accepts_a_confirmation_of_issuers() {
    let mut plane = migrated();
    trust(&mut plane, "factory", None);
    assert!(matches!(confirm_issuers(&mut plane, "factory"), Err(Refusal::Precondition { .. })));
    force(&mut plane);
    assert!(matches!(confirm_issuers(&mut plane, "other"), Err(Refusal::NotFound { .. })));
    confirm_issuers(&mut plane, "factory").expect("confirms");
}

#[test]
fn a_denial_reaches_the_aliases_of_templates_that_are_being_applied() {
    let old = rule_with("${cn}", "site");
    let mut plane = recovered(Some(old.clone()));
    let template = pump(&plane, &old);
    // These come first, and take ten commands.
    for number in (2..).take(limits::REPAIR_MAX) {
        let filler = newcomer(&plane, &format!("filler-{number}"), number, "factory", false);
        let filler = NewCertificate { not_before: START, ..filler };
        plane.run_unchecked(add_certificate(&filler)).expect("registers");
    }
    register(&mut plane, &NewCertificate { id: CertificateId([255; 16]), ..template }).expect("registers");
    let tenant = TenantName::default();
    let authority = name("factory");
    let first_use = Some(rule_with("${cn}", "region"));
    plane.run(Operation::SetFirstUse { tenant, authority, first_use }).expect("sets the rule");
    plane.transition(north("region"), REVOKE).expect("denies");
    assert_eq!(update_aliases(&mut plane, "factory"), 11);
    assert_eq!(device_row(&plane, "pump").status.state, State::Revoked);
}

#[test]
fn new_templates_raise_the_reason_of_a_superseded_device() {
    let old = rule_with("${cn}", "site");
    let mut plane = recovered(Some(old.clone()));
    let returned = pump(&plane, &old);
    register(&mut plane, &returned).expect("registers");
    plane.transition(device("pump"), Transition::Revoke(RevocationReason::Superseded)).expect("revokes");
    plane.run(create_device("default", "new-pump", &[])).expect("creates");
    plane.transition(device("new-pump"), REVOKE).expect("revokes");
    set_rule(&mut plane, Some(rule_with("new-${cn}", "site")));
    assert_eq!(device_row(&plane, "pump").status.reason, Some(RevocationReason::default()));
}

#[test]
fn new_templates_apply_the_denials_of_the_names_and_labels_that_they_derive() {
    use Transition::{Delete, Reactivate, Suspend};
    let cases: [(Selector, &[Transition], State); 8] = [
        (device("new-pump"), &[REVOKE], State::Revoked),
        (device("new-pump"), &[Delete], State::Revoked),
        (device("new-pump"), &[Suspend], State::Suspended),
        (device("new-pump"), &[Suspend, Reactivate], State::Active),
        (north("region"), &[REVOKE], State::Revoked),
        (north("region"), &[Suspend], State::Suspended),
        (north("region"), &[Suspend, Reactivate], State::Active),
        (north("row"), &[REVOKE], State::Revoked),
    ];
    for (selector, transitions, expected) in cases {
        let old = rule_with("${cn}", "site");
        let mut plane = recovered(Some(old.clone()));
        let returned = pump(&plane, &old);
        register(&mut plane, &returned).expect("registers");
        plane.run(create_device("default", "new-pump", &[("row", "north")])).expect("creates");
        plane.run(create_device("default", "other", &[("region", "north")])).expect("creates");
        for transition in transitions {
            plane.transition(selector.clone(), *transition).expect("changes");
        }
        // A label that is given after its denial does not apply the denial.
        let tenant = TenantName::default();
        let set = [(name("region"), name("north"))].into();
        plane
            .run(Operation::SetLabels { tenant, name: name("pump"), set, remove: [].into() })
            .expect("labels");
        assert_eq!(plane.verdict(&returned), AdmissionVerdict::Allow);
        let backup = copy(&plane);

        set_rule(&mut plane, Some(rule_with("new-${cn}", "region")));
        assert_eq!(device_row(&plane, "pump").status.state, expected, "{selector} {transitions:?}");
        assert_eq!(plane.verdict(&returned) != AdmissionVerdict::Allow, expected.is_denied());
        let mut restored = restore(&backup);
        assert_eq!(replay(&mut restored, &plane), [""; 0]);
        assert_eq!(device_row(&restored, "pump").status.state, expected);
    }
}

#[test]
fn new_templates_do_not_repeat_a_suspension_that_was_lifted_for_one_device() {
    let old = rule_with("${cn}", "site");
    let mut plane = recovered(Some(old.clone()));
    let returned = pump(&plane, &old);
    register(&mut plane, &returned).expect("registers");
    for key in ["site", "region"] {
        set_rule(&mut plane, Some(rule_with("${cn}", key)));
        plane.transition(north(key), Transition::Suspend).expect("suspends");
    }
    plane.transition(Selector::Id(returned.id), Transition::Reactivate).expect("reactivates");
    set_rule(&mut plane, Some(rule_with("new-${cn}", "site")));
    assert_eq!(plane.verdict(&returned), AdmissionVerdict::Allow);
}

#[test]
fn aliases_are_removed_with_the_denial_of_their_deleted_certificate() {
    let mut plane = recovered(Some(rule_with("${cn}", "site")));
    let new = rule_with("new-${cn}", "region");
    set_rule(&mut plane, Some(new.clone()));
    let rows = |plane: &TestControlPlane| {
        revoq_rows::Reader::scan(&plane.store, b"ga", b"ge", usize::MAX).expect("reads").len()
    };
    let lost = pump(&plane, &new);
    register(&mut plane, &lost).expect("registers");
    let stored = rows(&plane);
    plane.transition(device("new-pump"), Transition::Delete).expect("deletes");
    assert!(stored > 0 && rows(&plane) == stored);
    let aliases = revoq_rows::Reader::scan(&plane.store, b"ga", b"gb", usize::MAX).expect("reads").len();
    assert_eq!(query::alias_count(&plane.store).expect("reads"), aliases as u64);
    plane.time = lost.not_after.plus(limits::DENIED_AFTER_EXPIRY_MS + 1);
    plane.add("valve", 2, None);
    assert_eq!((rows(&plane), query::alias_count(&plane.store).expect("reads")), (0, 0));
}

#[test]
fn a_replay_repeats_more_changes_of_templates_than_the_limit() {
    let mut lost = migrated();
    trust(&mut lost, "factory", None);
    let mut restored = restore(&copy(&lost));
    (0..=limits::PAST_RULES_MAX).for_each(|number| set_rule(&mut lost, numbered_rule(number)));
    assert_eq!(replay(&mut restored, &lost), [""; 0]);
}

/// A rule that gives each device a label with the value `north`.
fn rule_with(device: &str, label: &str) -> FirstUse {
    let labels = [(name(label), "north".parse().expect("a template"))].into();
    FirstUse::new(false, device.parse().expect("a template"), labels).expect("a rule")
}

/// A control plane whose authority `factory` has a confirmed rule.
fn recovered(first_use: Option<FirstUse>) -> TestControlPlane {
    let mut plane = migrated();
    trust(&mut plane, "factory", first_use.clone());
    force(&mut plane);
    set_rule(&mut plane, first_use);
    plane
}

/// A real certificate with the common name `pump`, as a rule registers it. It predates every recovery.
fn pump(plane: &TestControlPlane, rule: &FirstUse) -> NewCertificate {
    returning(plane, rule, "pump", 1)
}

fn returning(plane: &TestControlPlane, rule: &FirstUse, common_name: &str, number: u32) -> NewCertificate {
    let der = der(common_name);
    let (device, labels) = rule.describe(&der).expect("has a common name");
    let taken = Some(Taken { needs_approval: rule.needs_approval(), labels, twin: None });
    let new = newcomer(plane, device.as_str(), number, "factory", false);
    NewCertificate { fingerprint: Fingerprint::of(&der), der, taken, not_before: START, ..new }
}

fn north(key: &str) -> Selector {
    Selector::Label { tenant: TenantName::default(), key: name(key), value: name("north") }
}

#[test]
fn the_migration_finds_the_templates_and_registrations_since_a_restore() {
    let options = FirstUseOptions { existing_devices: true, direct_only: true, ..Default::default() };
    let old = rule_with("${cn}", "site").with_options(options);
    let new = rule_with("${cn}", "region");
    let mut lost = TestControlPlane::new();
    trust(&mut lost, "factory", Some(old));
    trust_as(&mut lost, "retired", "factory", Some(rule_with("${cn}", "line")));
    lost.run_unchecked(Operation::Repair {}).expect("repairs");
    let mut plane = restore(&copy(&lost));
    let until = query::restored(&plane.store).expect("reads").expect("is closed").replayed;
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("opens");
    set_rule(&mut plane, Some(new.clone()));
    plane.transition(authority_selector("retired"), Transition::Delete).expect("deletes");
    plane.time = plane.time.plus(2_000);
    let returned = pump(&plane, &new);
    register(&mut plane, &returned).expect("registers");
    plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
    assert_eq!(aliases(&plane), 3, "two labels and the time");
}

#[test]
fn the_migration_takes_an_ambiguous_template_from_its_record() {
    let old = rule_with("${cn}, label a=b", "site");
    let new = rule_with("${cn}", "site");
    let mut lost = TestControlPlane::new();
    lost.run_unchecked(Operation::Repair {}).expect("repairs");
    trust(&mut lost, "factory", Some(old));
    let mut plane = restore(&copy(&lost));
    let until = query::restored(&plane.store).expect("reads").expect("is closed").replayed;
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("opens");
    set_rule(&mut plane, Some(new.clone()));
    plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
    plane.run(create_device("default", "pump, label a=b", &[])).expect("creates");
    plane.transition(device("pump, label a=b"), REVOKE).expect("denies");
    let returned = pump(&plane, &new);
    refused(&mut plane, &returned, "predates a recovery");
}

#[test]
fn repeated_denials_by_time_do_not_accumulate_after_a_recovery() {
    let mut plane = migrated();
    force(&mut plane);
    let rows = [1, 2].map(|days| {
        let tenant = TenantName::default();
        let time = plane.time.plus(days * DAY);
        plane.transition(Selector::IssuedBefore { tenant, authority: None, time }, REVOKE).expect("denies");
        revoq_rows::Reader::scan(&plane.store, b"gj", b"gk", usize::MAX).expect("reads").len()
    });
    assert_eq!(rows, [1, 1]);
}

#[test]
fn a_possibly_lost_registration_counts_from_the_last_change_that_survived() {
    let mut plane = finalized();
    let old = newcomer(&plane, "pump", 1, "factory", false);
    plane.time = plane.time.plus(1_000);
    trust(&mut plane, "factory", Some(rule(false)));
    let survived = plane.last_entry().time;
    force(&mut plane);
    let mut replayed = restore(&copy(&plane));
    plane.time = plane.time.plus(1);
    let newer = newcomer(&plane, "valve", 2, "factory", false);
    plane.time = plane.time.plus(1_000);
    for new in [&old, &newer] {
        register(&mut plane, new).expect("registers");
    }
    let registered = plane.last_entry().time;
    replay(&mut replayed, &plane);
    for plane in [&plane, &replayed] {
        let times = [&old, &newer].map(|new| plane.certificate(new).expect("exists").issued);
        assert_eq!(times, [survived, registered]);
    }
}
