//! An undo lifts exactly the suspensions that its change has made.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::test_runner::TestRunner;
use revoq_credentials::*;
use revoq_state::query::suspensions;
use revoq_state::*;

use crate::renewal::migrate;
use crate::replay::{copy, replay, restore};
use crate::support::*;

pub(crate) fn use_format_7(plane: &mut TestControlPlane) {
    plane.run_unchecked(Operation::Repair {}).expect("enables audit records");
    migrate(plane);
    plane.run_unchecked(Operation::UseFeature { name: Feature::Format7.name().to_owned() }).expect("enables");
}

/// Undoes a change of the default tenant, and returns the number of suspensions that this has lifted.
pub(crate) fn undo(plane: &mut TestControlPlane, revision: Revision) -> u64 {
    let tenant = TenantName::default();
    let change = suspensions::change_at(&plane.store, &tenant, revision).expect("reads");
    let mut token = None;
    let mut lifted = 0;
    loop {
        let page = suspensions::held_by(&plane.store, &tenant, change, token.as_ref()).expect("reads");
        let undo = |target| Operation::UndoSuspension {
            tenant: tenant.clone(),
            target,
            change,
            comment: String::new(),
        };
        let operations = page.items.into_iter().map(|held| undo(held.target)).collect();
        lifted += plane.run_unchecked(part(operations, 0)).expect("undoes").changed;
        token = page.next;
        if token.is_none() {
            return lifted;
        }
    }
}

pub(crate) fn part(operations: Vec<Operation>, id: u64) -> Operation {
    Operation::Batch { tenant: TenantName::default(), operations, part_of: Some(id) }
}

fn site(value: &str) -> Selector {
    Selector::Label { tenant: TenantName::default(), key: name("site"), value: name(value) }
}

/// Returns the revision, even if the suspension is refused as a repeat.
pub(crate) fn suspend(plane: &mut TestControlPlane, selector: Selector) -> Revision {
    _ = plane.run_unchecked(change_state(selector, Transition::Suspend));
    plane.revision
}

/// Six devices, each with a certificate that is a millisecond newer. The even ones are at site `0`.
fn fleet() -> (TestControlPlane, Vec<NewCertificate>) {
    let mut plane = TestControlPlane::new();
    use_format_7(&mut plane);
    let add = |number: u32| {
        let device = format!("d{number}");
        let site = (number % 2).to_string();
        plane.run(create_device("default", &device, &[("site", &site)])).expect("creates");
        plane.time = START.plus(number.into());
        plane.add(&device, number, Some("ca"))
    };
    let certificates = (0..6).map(add).collect();
    (plane, certificates)
}

fn denied(plane: &TestControlPlane, certificates: &[NewCertificate]) -> Vec<usize> {
    (0..certificates.len()).filter(|n| plane.verdict(&certificates[*n]) != AdmissionVerdict::Allow).collect()
}

#[test]
fn a_clone_stays_suspended_whether_it_was_suspended_before_or_after_its_site() {
    let (mut plane, certificates) = fleet();
    suspend(&mut plane, Selector::Id(certificates[0].id));
    let revision = suspend(&mut plane, site("0"));
    suspend(&mut plane, Selector::Fingerprint(certificates[2].fingerprint));
    assert_eq!(undo(&mut plane, revision), 1);
    assert_eq!(denied(&plane, &certificates), [0, 2]);
    assert_eq!(undo(&mut plane, revision), 0);
}

#[test]
fn the_suspension_of_a_tenant_or_authority_is_undone_unless_it_was_repeated() {
    for selector in [Selector::Tenant(TenantName::default()), authority_selector("ca")] {
        let (mut plane, certificates) = fleet();
        suspend(&mut plane, device("d1"));
        let revision = suspend(&mut plane, selector.clone());
        assert_eq!((undo(&mut plane, revision), denied(&plane, &certificates)), (1, vec![1]));
        let revision = suspend(&mut plane, selector.clone());
        suspend(&mut plane, selector);
        assert_eq!((undo(&mut plane, revision), denied(&plane, &certificates).len()), (0, 6));
    }
}

#[test]
fn a_suspension_from_before_format_7_is_never_lifted() {
    let mut plane = TestControlPlane::new();
    plane.run(create_device("default", "pump", &[("site", "0")])).expect("creates");
    let certificate = plane.add("pump", 1, Some("ca"));
    suspend(&mut plane, site("0"));
    use_format_7(&mut plane);
    let revision = suspend(&mut plane, site("0"));
    assert_eq!((undo(&mut plane, revision), plane.state(&certificate)), (0, State::Suspended));
}

#[test]
fn beyond_the_limit_of_holders_only_a_reactivation_lifts_a_suspension() {
    for (extra, expected) in [(0, 0), (1, 3)] {
        let (mut plane, certificates) = fleet();
        let count = revocation::suspension::SUSPENSION_HOLDERS_MAX + extra;
        for revision in (0..count).map(|_| suspend(&mut plane, site("0"))).collect::<Vec<_>>() {
            undo(&mut plane, revision);
        }
        assert_eq!(denied(&plane, &certificates).len(), expected);
    }
}

#[test]
fn a_restore_replays_an_undo() {
    let (mut plane, certificates) = fleet();
    let backup = copy(&plane);
    suspend(&mut plane, Selector::Id(certificates[0].id));
    let revision = suspend(&mut plane, site("0"));
    undo(&mut plane, revision);
    let mut restored = restore(&backup);
    assert_eq!(replay(&mut restored, &plane), [""; 0]);
    let states: Vec<_> = certificates.iter().map(|one| restored.state(one)).collect();
    assert_eq!(states, certificates.iter().map(|one| plane.state(one)).collect::<Vec<_>>());
    assert!(suspensions::precedes_recovery(&restored.store, revision).expect("reads"));
}

#[test]
fn pruning_the_audit_log_forgets_the_batches_of_a_change() {
    let (mut plane, _) = fleet();
    let revisions = ["d0", "d1"].map(|name| {
        let operations = vec![change_state(device(name), Transition::Suspend)];
        plane.run(part(operations, 7)).expect("suspends").revision
    });
    assert_eq!(suspensions::earlier_parts(&plane.store, revisions[1]).expect("reads"), [revisions[0]]);
    plane.add("d0", 9, Some("ca"));
    let until = plane.last_entry().number;
    plane.run_unchecked(Operation::PruneAudit { until }).expect("prunes");
    assert!(
        plane
            .store
            .rows()
            .all(|(key, _)| !key.starts_with(b"ut") && !key.starts_with(b"ur") && !key.starts_with(b"uc"))
    );
}

/// Overlapping suspensions, reactivations and undos, against a reference that keeps a set of changes for each
/// certificate and device.
#[test]
fn random_histories_match_the_reference() {
    const REPEATED: Revision = Revision(0);
    let check = |steps: Vec<(usize, u8, u8, usize)>| {
        let (mut plane, certificates) = fleet();
        // The certificates, and then the devices.
        let mut holders = vec![BTreeSet::new(); 12];
        let mut made = Vec::new();
        for (id, (n, kind, action, earlier)) in (1..).zip(steps) {
            let tenant = TenantName::default();
            let (selectors, reached): (Vec<_>, Vec<_>) = match kind {
                0 => (vec![Selector::Id(certificates[n].id)], vec![n]),
                1 => (vec![device(&format!("d{n}"))], vec![6 + n]),
                2 => (vec![site(&(n % 2).to_string())], (n % 2..6).step_by(2).collect()),
                3 => {
                    let time = START.plus(n as u64 + 1);
                    (vec![Selector::IssuedBefore { tenant, authority: None, time }], (0..=n).collect())
                }
                _ => (n.min(4)..6).map(|n| (device(&format!("d{n}")), 6 + n)).unzip(),
            };
            let is_single = matches!(selectors[..], [Selector::Id(_) | Selector::Device { .. }]);
            let mut run = |transition| {
                for selector in &selectors {
                    let operation = change_state(selector.clone(), transition);
                    _ = plane.run_unchecked(if selectors.len() > 1 {
                        part(vec![operation], id)
                    } else {
                        operation
                    });
                }
                plane.revision
            };
            match action {
                0 => {
                    run(Transition::Reactivate);
                    reached.iter().for_each(|n| holders[*n].clear());
                }
                1 | 2 if !made.is_empty() => {
                    let revision = made[earlier % made.len()];
                    let lifts = |of: &mut BTreeSet<_>| u64::from(of.remove(&revision) && of.is_empty());
                    assert_eq!(undo(&mut plane, revision), holders.iter_mut().map(lifts).sum::<u64>());
                }
                _ => {
                    let revision = run(Transition::Suspend);
                    made.push(revision);
                    for n in reached {
                        let is_repeat = is_single && !holders[n].is_empty();
                        holders[n].insert(if is_repeat { REPEATED } else { revision });
                    }
                }
            }
            let expected = (0..6).filter(|n| !holders[*n].is_empty() || !holders[6 + n].is_empty());
            assert_eq!(denied(&plane, &certificates), expected.collect::<Vec<_>>(), "step {id}");
        }
        Ok(())
    };
    let steps = vec((0..6_usize, 0..5_u8, 0..6_u8, 0..16_usize), 1..20);
    TestRunner::deterministic().run(&steps, check).expect("every history matches");
}
