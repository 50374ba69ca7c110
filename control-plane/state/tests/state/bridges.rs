//! The limits, audit entries, devices, secrets and replay of bridges.

use revoq_credentials::bridge::BridgeRule;
use revoq_credentials::limits::*;
use revoq_credentials::*;
use revoq_state::bridges::*;
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealingKeyId};
use revoq_state::recovery::replay::{action_for, only_denial};
use revoq_state::*;

use crate::replay::{copy, replay, restore};
use crate::support::*;

fn config(client_id: &str, rule: &str) -> BridgeConfig {
    BridgeConfig { client_id: client_id.to_owned(), rules: vec![name(rule)], ..BridgeConfig::default() }
}

fn operation(tenant: &str, bridge: &str, step: BridgeStep) -> Operation {
    Operation::Bridge(BridgeOperation { tenant: name(tenant), name: name(bridge), step })
}

fn create(tenant: &str, bridge: &str, config: BridgeConfig) -> Operation {
    operation(tenant, bridge, BridgeStep::Create(config.into(), None))
}

fn stored(plane: &TestControlPlane) -> Bridge {
    query::bridge(&plane.store, &name("default"), &name("a")).expect("reads").expect("exists")
}

fn update(
    plane: &mut TestControlPlane,
    config: BridgeConfig,
    device: Option<&str>,
) -> Result<Bridge, Refusal> {
    let step = BridgeStep::Update(config.into(), device.map(name), plane.revision);
    plane.run(operation("default", "a", step))?;
    Ok(stored(plane))
}

#[test]
fn bridges_are_limited_and_end_with_their_tenant() {
    let mut plane = TestControlPlane::new();
    for tenant in (0..BRIDGES_MAX / BRIDGES_PER_TENANT_MAX).map(|n| format!("t{n}")) {
        plane.run(Operation::CreateTenant { name: name(&tenant) }).expect("creates");
        for n in 0..=BRIDGES_PER_TENANT_MAX {
            let result =
                plane.run_unchecked(create(&tenant, &n.to_string(), config(&format!("{tenant}-{n}"), "#")));
            assert_eq!(result.is_ok(), n < BRIDGES_PER_TENANT_MAX);
        }
    }
    let another = create("default", "a", config("a", "#"));
    assert_eq!(plane.run(another.clone()).expect_err("the cluster is full").code(), "limit");
    plane.run(change_state(Selector::Tenant(name("t0")), Transition::Delete)).expect("deletes");
    plane.run(another).expect("there is room");
}

#[test]
fn the_largest_configuration_is_audited_in_full() {
    let mut plane = TestControlPlane::new();
    let rules: Vec<BridgeRule> =
        (0..BRIDGE_RULES_MAX).map(|n| name(&format!("{n:x>BRIDGE_RULE_BYTES_MAX$}"))).collect();
    let largest = BridgeConfig {
        rules: rules.clone(),
        username: Some("u".repeat(BRIDGE_CREDENTIAL_BYTES_MAX)),
        certificates: vec![vec![1; BRIDGE_CREDENTIAL_BYTES_MAX].into()],
        roots: vec![vec![1; BRIDGE_CREDENTIAL_BYTES_MAX].into()],
        ..config(&"c".repeat(CLIENT_ID_BYTES_MAX), "#")
    };
    let changes: [fn(&mut BridgeConfig); 6] = [
        |config| config.rules.clear(),
        |config| config.rules.push(name("#")),
        |config| config.client_id.push('c'),
        |config| config.username.get_or_insert_default().push('u'),
        |config| config.certificates.push(vec![1].into()),
        |config| config.roots.push(vec![1].into()),
    ];
    for change in changes {
        let mut config = largest.clone();
        change(&mut config);
        assert_eq!(plane.run(create("default", "a", config)).expect_err("out of range").code(), "invalid");
    }
    plane.run(create("default", "a", largest)).expect("at the limits");
    let entries = query::audit(&plane.store, 0, 1_000).expect("reads");
    assert!(rules.iter().all(|rule| entries.iter().any(|entry| entry.detail.contains(&rule.to_string()))));
}

#[test]
fn a_shared_client_id_and_a_concurrent_update_are_refused() {
    let mut plane = TestControlPlane::new();
    let created = plane.run(create("default", "a", config("c", "#"))).expect("creates").revision;
    let refusal = plane.run(create("default", "b", config("c", "#"))).expect_err("the client ID is taken");
    assert!(refusal.to_string().contains("bridge a uses it"), "{refusal}");
    plane.run(Operation::CreateTenant { name: name("other") }).expect("creates");
    let refusal = plane.run(create("other", "b", config("c", "#"))).expect_err("in any tenant").to_string();
    assert!(refusal.contains("not available") && !refusal.contains("bridge a"), "{refusal}");
    let mut elsewhere = config("c", "#");
    elsewhere.address.port = 1;
    plane.run(create("other", "b", elsewhere)).expect("another peer");
    let update = operation("default", "a", BridgeStep::Update(config("c", "a/#").into(), None, created));
    plane.run(update.clone()).expect("the first update");
    assert!(plane.run(update).expect_err("the second update").to_string().contains("another request"));
}

#[test]
fn only_an_update_that_names_a_deleted_device_creates_it_again() {
    let mut plane = TestControlPlane::new();
    let tokens = |plane: &TestControlPlane| {
        query::tokens_of_device(&plane.store, &name("default"), &name("bridge-a")).expect("reads").len()
    };
    plane.run(create("default", "a", config("c", "# in"))).expect("creates");
    plane.run(change_state(device("bridge-a"), Transition::Delete)).expect("deletes");
    update(&mut plane, config("c", "a/# both"), None).expect("updates");
    assert_eq!(tokens(&plane), 0);
    update(&mut plane, config("c", "# out"), Some("bridge-a")).expect_err("no inbound rule");
    update(&mut plane, config("c", "# in"), Some("bridge-a")).expect("updates");
    assert_eq!(tokens(&plane), 1);
    plane.run(operation("default", "a", BridgeStep::Delete)).expect("deletes");
    assert_eq!(tokens(&plane), 0);
    let longest = "n".repeat(names::BridgeName::LENGTH_MAX);
    plane.run(create("default", &longest, config("c", "# in"))).expect("the default device has a valid name");
}

#[test]
fn an_update_during_a_key_rotation_brings_back_no_old_ciphertext() {
    let mut plane = TestControlPlane::new();
    let rotate = |plane: &mut TestControlPlane, step| {
        plane.run_unchecked(Operation::RotateKey { step }).expect("the step succeeds").revision
    };
    let sealed_password = Some(vec![7].into());
    let sealed_key = Some(vec![8].into());
    let old = BridgeConfig { sealed_password, sealed_key, ..config("c", "#") };
    plane.run(create("default", "a", old.clone())).expect("creates");
    let key = SealingKeyId(rotate(&mut plane, KeyRotationStep::Begin).0);
    let ticket_keys = SealedTicketKeys(key.label(vec![1]));
    rotate(&mut plane, KeyRotationStep::Activate { ticket_keys, cluster_authority: vec![9] });
    update(&mut plane, old.clone(), None).expect("the stored secrets may stay");
    let values = plan::values_to_reseal(&plane.store).expect("reads");
    let resealed = values.into_iter().map(|value| (value.clone(), key.label(value.sealed).into()));
    rotate(&mut plane, KeyRotationStep::Reseal(resealed.collect()));
    let BridgeConfig { sealed_password, sealed_key, .. } = stored(&plane).config;
    let secrets: Vec<Vec<u8>> = sealed_password.into_iter().chain(sealed_key).map(Into::into).collect();
    assert_eq!(secrets, [key.label(vec![7]), key.label(vec![8])]);
    update(&mut plane, old, None).expect_err("sealed with the previous key");
}

#[test]
fn a_restore_repeats_the_deletion_of_a_bridge_and_reports_a_new_one() {
    let mut lost = TestControlPlane::new();
    lost.run_unchecked(Operation::Repair {}).expect("enables audit records");
    lost.run(create("default", "old", config("c", "# both"))).expect("creates");
    let mut restored = restore(&copy(&lost));
    lost.run(operation("default", "old", BridgeStep::Delete)).expect("deletes");
    lost.run(create("default", "new", config("c", "#"))).expect("creates");
    assert_eq!(replay(&mut restored, &lost), ["bridge default/new"]);
    assert_eq!(query::bridges(&restored.store, None), Ok(Vec::new()));
}

#[test]
fn a_replay_deletes_the_previous_token_of_a_bridge() {
    let change = |rule, device: Option<&str>| {
        BridgeStep::Update(config("c", rule).into(), device.map(name), Revision(u64::MAX))
    };
    for step in [change("# in", Some("gateway")), change("# out", None), BridgeStep::Delete] {
        let mut lost = TestControlPlane::new();
        lost.run_unchecked(Operation::Repair {}).expect("enables audit records");
        lost.run(create("default", "a", config("c", "# in"))).expect("creates");
        let token = stored(&lost).device.expect("has a device").token;
        let mut restored = restore(&lost);
        let mut survivor = copy(&lost);
        let kept = query::audit_head(&lost.store).expect("reads").expect("exists").number;
        let manual_steps = usize::from(step != BridgeStep::Delete);
        lost.run(operation("default", "a", step)).expect("applies");

        assert_eq!(replay(&mut restored, &lost).len(), manual_steps);
        // After a forced recovery, only denials are replayed.
        for entry in query::audit(&lost.store, kept, 1_000).expect("reads") {
            let action = only_denial(&survivor.store, &entry, action_for(&entry).expect("is intact"));
            if let Some(denial) = action.expect("reads").operation {
                survivor.run(denial).expect("applies");
            }
        }
        for plane in [restored, survivor] {
            assert!(query::token(&plane.store, &token).expect("reads").is_none());
        }
    }
}
