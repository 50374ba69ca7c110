//! Counts the rows and allocations of commands and queries, at one size and at ten times that size.

use std::cell::Cell;

use revoq_credentials::limits::{LABEL_POLICIES_PER_DEVICE_MAX, LABELS_PER_DEVICE_MAX};
use revoq_credentials::*;
use revoq_rows::Reader;
use revoq_state::authorities::{AuthorityRequest, SubordinateOperation, UnrecordedCertificate};
use revoq_state::certificates::renewal::{RenewalCommand, RenewalProof};
use revoq_state::query::LabelAttachments;
use revoq_state::*;

use crate::queries::CountingReader;
use crate::support::*;
use crate::{passwords, renewal, tokens};

pub(crate) fn rows_read(plane: &TestControlPlane, read: impl FnOnce(&dyn Reader)) -> usize {
    let reader = CountingReader(&plane.store, Cell::new(0));
    read(&reader);
    reader.1.get()
}

/// The rows that an operation reads. It is not committed.
pub(crate) fn cost(plane: &TestControlPlane, operation: Operation) -> usize {
    let command = Command::new("alice", plane.time, operation);
    rows_read(plane, |reader| {
        apply(reader, Revision(plane.revision.0 + 1), &command).expect("reads").result.expect("applies");
    })
}

pub(crate) fn allocations(run: impl FnOnce()) -> u64 {
    allocation_counter::measure(run).count_total
}

/// The allocations of an operation. Unlike [`cost`], they show a row that is decoded repeatedly.
pub(crate) fn work(plane: &TestControlPlane, operation: Operation) -> u64 {
    allocations(|| _ = cost(plane, operation))
}

fn label(key: &str, value: Option<&str>) -> Attachment {
    Attachment::Label(name(key), value.map(name))
}

fn apply_policy(number: usize, attachment: Attachment) -> Operation {
    let policy =
        Policy::parse(name(&format!("p{number}")), "allow connect,filtered-subscriptions").expect("a policy");
    Operation::ApplyPolicy {
        tenant: TenantName::default(),
        policy,
        attachment: Some(attachment),
        beside: None,
    }
}

fn with_policies(count: usize, attachment: impl Fn(usize) -> Attachment) -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    for number in 0..count {
        plane.run_unchecked(apply_policy(number, attachment(number))).expect("applies");
    }
    plane
}

fn site(number: usize) -> Attachment {
    label("site", Some(&number.to_string()))
}

#[test]
fn changing_or_reading_the_policy_of_one_client_reads_no_others() {
    let [few, many] = [100, 1_000].map(|count| {
        let plane = with_policies(count, site);
        let labels = Labels::from([(name("site"), name("7"))]);
        let read = rows_read(&plane, |reader| {
            query::policies_of_client(reader, &TenantName::default(), None, &labels).expect("reads");
        });
        (read, cost(&plane, apply_policy(count, site(7))))
    });
    assert_eq!(few, many);
}

#[test]
fn deleting_a_policy_reads_each_attachment_once() {
    let [few, many] = [100, 1_000].map(|count| {
        let delete = Operation::DeletePolicy { tenant: TenantName::default(), policy: name("p7") };
        cost(&with_policies(count, site), delete)
    });
    assert_eq!(many - few, 900);
}

#[test]
fn the_policies_that_clients_share_are_read_once() {
    let [few, many] = [10, 100].map(|count| {
        let plane = with_policies(count, |_| Attachment::Tenant);
        let mut known = TenantPolicies::default();
        let mut add = |reader: &dyn Reader| {
            query::add_policies_of_client(&mut known, reader, &TenantName::default(), None, &Labels::new())
                .expect("reads");
        };
        rows_read(&plane, &mut add) - rows_read(&plane, &mut add)
    });
    assert_eq!([few, many], [10, 100]);
}

#[test]
fn labels_cost_rows_in_proportion_to_their_number() {
    let [few, many] = [6, 60].map(|count| {
        let mut plane = with_policies(count, |number| label(&format!("k{number}"), None));
        plane.run(create_device("default", "pump", &[])).expect("creates");
        let labels: Labels = (0..count).map(|number| (name(&format!("k{number}")), name("v"))).collect();
        let tenant = TenantName::default();
        let read =
            rows_read(&plane, |reader| drop(query::policies_of_client(reader, &tenant, None, &labels)));
        read + cost(
            &plane,
            Operation::SetLabels { tenant, name: name("pump"), set: labels, remove: Vec::new() },
        )
    });
    assert!(many <= 10 * few, "{few} and {many}");
}

#[test]
fn a_device_cannot_get_more_policies_through_labels_than_the_limit() {
    let per_key = LABEL_POLICIES_PER_DEVICE_MAX / LABELS_PER_DEVICE_MAX;
    let mut plane = with_policies(LABEL_POLICIES_PER_DEVICE_MAX, |number| {
        label(&format!("k{}", number / per_key), (number % 2 == 0).then_some("v"))
    });
    let check = |plane: &TestControlPlane, attachment| {
        let before = LabelAttachments::read(&plane.store, &TenantName::default()).expect("reads");
        before.check_change(&before.with([(attachment, name("new"))]))
    };
    // No device has two values of one key, or all of 65 keys.
    for attachment in [label("k0", Some("w")), label("other", None), Attachment::Tenant] {
        assert_eq!(check(&plane, attachment), Ok(()));
    }
    for attachment in [label("k0", Some("v")), label("k0", None)] {
        let refusal = check(&plane, attachment).expect_err("one too many");
        assert!(matches!(refusal, Refusal::Limit { name, .. } if name == "label_policies_per_device_max"));
    }
    // An earlier release may have stored more.
    plane.run_unchecked(apply_policy(1_000, label("k0", None))).expect("`apply` has no such limit");
    assert_eq!(check(&plane, label("k1", Some("w"))), Ok(()));
    assert!(check(&plane, label("k1", None)).is_err());
}

fn numbered_certificate(device: &str, number: u8) -> NewCertificate {
    certificate("default", device, 1 + u32::from(number), Some("ca"), START)
}

fn revoked_serial(number: u8) -> RevokedSerial {
    RevokedSerial {
        tenant: TenantName::default(),
        issuer: b"unknown".to_vec(),
        serial: Serial::from_bytes(&[1, number]).expect("a serial"),
        issuer_key: Vec::new(),
        reason: RevocationReason::KeyCompromise,
    }
}

/// Adds the object with a number.
type Addition = fn(u8) -> Operation;

/// Each with the limit on its objects.
const ADDITIONS: [(&str, Addition); 8] = [
    ("certificates_per_device_max", |number| add_certificate(&numbered_certificate("pump", number))),
    ("selector_match_max", |number| add_certificate(&numbered_certificate(&format!("d{number}"), number))),
    ("passwords_per_device_max", |number| passwords::set(&format!("u{number}"), "pump", number)),
    ("tokens_per_device_max", |number| tokens::add(number, "pump", None)),
    ("revoked_serials_per_tenant_max", |number| Operation::RevokeSerial {
        serial: revoked_serial(number),
        comment: String::new(),
    }),
    ("unseen_serials_per_tenant_max", |number| Operation::RevokeUnseenSerial {
        serial: revoked_serial(number),
        comment: String::new(),
    }),
    ("authority_requests_per_tenant_max", |number| {
        Operation::Subordinate(SubordinateOperation::Request(AuthorityRequest {
            tenant: TenantName::default(),
            name: name(&format!("ca{number}")),
            csr: vec![number],
            spki: vec![number],
            sealed_key: vec![4],
            created: START,
        }))
    }),
    ("unrecorded_per_authority_max", |number| {
        Operation::NoteUnrecorded(UnrecordedCertificate {
            tenant: TenantName::default(),
            authority: name("ca"),
            device: name("pump"),
            fingerprint: Fingerprint([number; 32]),
            time: START,
        })
    }),
];

#[test]
fn additions_renewals_and_denials_are_linear_in_the_stored_objects() {
    for (limit, addition) in ADDITIONS {
        let [few, many] = [9, 90].map(|count| {
            let (mut plane, first) = renewal::start();
            for number in 0..count {
                plane.run_unchecked(addition(number)).expect(limit);
            }
            let issued = Selector::IssuedBefore {
                tenant: TenantName::default(),
                authority: None,
                time: START.plus(1),
            };
            let proof = RenewalProof::Certificate(first.fingerprint);
            let certificate = Box::new(numbered_certificate("pump", 200));
            let operations = [
                addition(count),
                RenewalCommand::Issue { certificate, proof }.into(),
                change_state(device("pump"), Transition::Suspend),
                change_state(device("pump"), Transition::Delete),
                change_state(issued, REVOKE),
            ];
            operations.map(|operation| work(&plane, operation))
        });
        assert!(few.iter().zip(many).all(|(few, many)| many <= 10 * few), "{limit}: {few:?} and {many:?}");
    }
}

#[test]
fn a_batch_is_linear_in_its_operations() {
    let (plane, _) = renewal::start();
    let [few, many] = [20, 200].map(|count| {
        let add = |number| add_certificate(&numbered_certificate("pump", number));
        let operations = (0..count).map(add).collect();
        work(&plane, Operation::Batch { tenant: TenantName::default(), operations, part_of: None })
    });
    assert!(many <= 10 * few, "{few} and {many}");
}

#[test]
fn superseding_and_revoking_are_linear_in_the_unused_successors() {
    let [few, many] = [1, 10].map(|count| {
        let (mut plane, first) = renewal::start();
        let successors =
            Vec::from_iter((0..count).map(|_| renewal::renew(&mut plane, &first).expect("renews")));
        let mut operations = plan::supersessions(&plane.store, &successors[0].fingerprint).expect("reads");
        operations.push(change_state(Selector::Id(first.id), REVOKE));
        operations.into_iter().map(|operation| work(&plane, operation)).sum::<u64>()
    });
    assert!(many <= 10 * few, "{few} and {many}");
}
