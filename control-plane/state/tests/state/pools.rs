//! One tenant fills each limit that counts the rows of all tenants, and the others still have room.

use revoq_credentials::limits::*;
use revoq_credentials::*;
use revoq_rows::Write;
use revoq_state::bridges::{BridgeConfig, BridgeOperation, BridgeStep};
use revoq_state::sso::{SSO_MAPPINGS_MAX, SsoMapping, SsoStep};
use revoq_state::webhooks::{WebhookOperation, WebhookOptions, WebhookStep};
use revoq_state::*;

use crate::epochs::finalized;
use crate::support::*;

/// The holder that stands for cluster administrators.
const CLUSTER: &str = "";

/// Returns the operation that adds a holder's row with this number.
type Addition = fn(&str, u64) -> Operation;

fn plane(tenants: &[&str]) -> TestControlPlane {
    let mut plane = finalized();
    let format = Feature::Format7.name().to_owned();
    plane.run_unchecked(Operation::UseFeature { name: format }).expect("enables format 7");
    for tenant in tenants {
        plane.run_unchecked(Operation::CreateTenant { name: name(tenant) }).expect("creates");
    }
    plane
}

fn fingerprint(holder: &str, number: u64) -> Fingerprint {
    Fingerprint::of(format!("{holder}/{number}").as_bytes())
}

fn token(holder: &str, number: u64) -> Operation {
    let administrator = Administrator {
        tenant: holder.parse().ok(),
        name: name(&format!("a{number}")),
        role: Role::Auditor,
        fingerprint: fingerprint(holder, number),
        not_after: START.plus(DAY),
        shows: Some(Shown::Token),
    };
    Operation::AddAdministratorWithin { administrator }
}

fn sign_in(holder: &str, number: u64) -> Operation {
    let link = fingerprint(holder, number);
    let certificate = fingerprint(holder, 0);
    Operation::SignIn { step: SignInStep::Offer { link, certificate, not_after: START.plus(DAY) } }
}

fn mapping(holder: &str, number: u64) -> Operation {
    let mapping = SsoMapping { tenant: holder.parse().ok(), group: number.to_string(), role: Role::Auditor };
    Operation::Sso(SsoStep::Map(mapping))
}

fn webhook(holder: &str, number: u64) -> Operation {
    let options = WebhookOptions {
        url: Some("https://hooks.example".to_owned()),
        sealed_secret: Some(vec![1].into()),
        batch_size: Some(1),
        sealed_authorization: None,
    };
    let step = WebhookStep::Create("#".to_owned(), options);
    Operation::Webhook(WebhookOperation { tenant: name(holder), name: name(&number.to_string()), step })
}

fn bridge(holder: &str, number: u64) -> Operation {
    let client_id = format!("{holder}-{number}");
    let config = BridgeConfig { client_id, rules: vec![name("#")], ..BridgeConfig::default() };
    let step = BridgeStep::Create(config.into(), None);
    Operation::Bridge(BridgeOperation { tenant: name(holder), name: name(&number.to_string()), step })
}

/// Adds rows until a limit refuses one, and returns how many were added.
fn fill(plane: &mut TestControlPlane, holder: &str, add: Addition) -> u64 {
    let mut added = 0;
    loop {
        match plane.run_unchecked(add(holder, added + 1)) {
            Ok(_) => added += 1,
            Err(Refusal::Limit { .. }) => return added,
            Err(other) => panic!("{other}"),
        }
    }
}

#[test]
fn a_tenant_leaves_room_for_other_tenants_and_for_the_cluster() {
    // Each holder has one administrator at the start, and the cluster also its first.
    let table: [(Addition, [u64; 3]); 3] = [
        (token, [807, 80, ADMINISTRATORS_MAX - 891]),
        (sign_in, [810, 81, SIGN_INS_MAX - 891]),
        (mapping, [3_318, 332, SSO_MAPPINGS_MAX - 3_650]),
    ];
    for (add, expected) in table {
        let mut plane = plane(&["a", "b"]);
        for holder in ["a", "b", CLUSTER] {
            plane.run(token(holder, 0)).expect("adds");
        }
        assert_eq!(["a", "b", CLUSTER].map(|holder| fill(&mut plane, holder, add)), expected);
    }
}

#[test]
fn the_only_tenant_leaves_just_the_tenth_of_the_cluster() {
    assert_eq!(fill(&mut plane(&[]), "default", token), 900);
}

#[test]
fn the_last_webhooks_and_bridges_are_shared() {
    let table: [(Addition, u64, u64); 2] =
        [(webhook, WEBHOOKS_MAX, WEBHOOKS_PER_TENANT_MAX), (bridge, BRIDGES_MAX, BRIDGES_PER_TENANT_MAX)];
    for (add, capacity, per_tenant) in table {
        let tenants: Vec<_> = (0..capacity / per_tenant).map(|number| format!("t{number}")).collect();
        let mut plane = plane(&tenants.iter().map(String::as_str).collect::<Vec<_>>());
        let added: u64 = tenants.iter().map(|tenant| fill(&mut plane, tenant, add)).sum();
        assert!((capacity - 2..capacity).contains(&added), "{added}");
        plane.run(add("default", 0)).expect("there is room");
    }
}

#[test]
fn expired_administrators_neither_count_nor_pile_up() {
    let mut plane = plane(&["a", "b"]);
    let valid = |holder, number| match token(holder, number) {
        Operation::AddAdministratorWithin { administrator } => Operation::AddAdministratorWithin {
            administrator: Administrator { not_after: START.plus(9 * DAY), ..administrator },
        },
        other => other,
    };
    plane.run(token("b", 0)).expect("adds");
    plane.time = START.plus(2 * DAY);
    for number in 0..ADMINISTRATORS_MAX {
        plane.run_unchecked(token("a", number)).expect("expired ones do not count");
    }
    for holder in ["a", "b", CLUSTER] {
        plane.run(valid(holder, ADMINISTRATORS_MAX)).expect("replaces an expired one");
        let removal = plane.last_entry();
        assert_eq!(
            (removal.actor.as_str(), removal.detail.starts_with("expired")),
            (audit::CONTROL_PLANE_ACTOR, true)
        );
        assert!(removal.subject.starts_with("administrator a/"), "{}", removal.subject);
    }
    assert_eq!(plane.counts().administrators, ADMINISTRATORS_MAX);
}

#[test]
fn the_sign_ins_of_a_removed_administrator_do_not_count() {
    let mut plane = plane(&["a"]);
    for holder in ["a", CLUSTER] {
        plane.run(token(holder, 0)).expect("adds");
    }
    fill(&mut plane, "a", sign_in);
    plane
        .run(Operation::RemoveAdministratorWithin { tenant: Some(name("a")), name: name("a0") })
        .expect("removes");
    plane.run(sign_in(CLUSTER, 1)).expect("signs in");
    assert_eq!(query::sign_ins(&plane.store).expect("reads").len(), 1);
}

#[test]
fn a_tenant_leaves_room_for_the_idempotency_keys_of_others() {
    let mut plane = plane(&["a", "b"]);
    // The keys of cluster administrators leave 100.
    let count = minicbor::to_vec(REQUESTS_KEPT_MAX - 100).expect("encodes");
    plane.store.commit(&[Write::Put(b"nr".to_vec(), count)]);
    let fill = |plane: &mut TestControlPlane, holder: &str| {
        let tenant = (holder != CLUSTER).then(|| Fingerprint::of(holder.as_bytes()));
        let store = |_: &u64| {
            let key = fingerprint(holder, plane.revision.0).0;
            let idempotency = Some(IdempotentRequest { key, request: [0; 32], tenant });
            let operation = Operation::RecordUsage { used: Vec::new(), time: plane.time };
            plane.run_command(&Command { idempotency, ..Command::new("ci", plane.time, operation) }).is_ok()
        };
        (0..).take_while(store).count()
    };
    assert_eq!(["a", "b", CLUSTER].map(|holder| fill(&mut plane, holder)), [81, 8, 11]);
    plane.time = plane.time.plus(REQUEST_KEPT_MS);
    assert_eq!(fill(&mut plane, "b"), 81, "expired keys do not count");
}
