//! The limits of webhooks, their deletion with a tenant, and their replay.

use revoq_credentials::limits::*;
use revoq_credentials::*;
use revoq_state::webhooks::*;
use revoq_state::*;

use crate::replay::{copy, replay, restore};
use crate::support::*;

fn operation(tenant: &str, webhook: &str, step: WebhookStep) -> Operation {
    Operation::Webhook(WebhookOperation { tenant: name(tenant), name: name(webhook), step })
}

fn create(filter_bytes: usize, batch_size: u32) -> WebhookStep {
    let url = Some("https://hooks.example/a".to_owned());
    let sealed_secret = Some(vec![1].into());
    WebhookStep::Create(
        "f".repeat(filter_bytes),
        WebhookOptions { url, sealed_secret, batch_size: Some(batch_size), sealed_authorization: None },
    )
}

#[test]
fn webhooks_are_limited_and_end_with_their_tenant() {
    let mut plane = TestControlPlane::new();
    for step in [create(WEBHOOK_FILTER_BYTES_MAX + 1, 1), create(1, 0), create(1, WEBHOOK_BATCH_MAX + 1)] {
        assert_eq!(plane.run(operation("default", "a", step)).expect_err("out of range").code(), "invalid");
    }
    for tenant in (0..WEBHOOKS_MAX / WEBHOOKS_PER_TENANT_MAX).map(|n| format!("t{n}")) {
        plane.run(Operation::CreateTenant { name: name(&tenant) }).expect("creates");
        for n in 0..=WEBHOOKS_PER_TENANT_MAX {
            let result = plane.run_unchecked(operation(&tenant, &n.to_string(), create(1, 1)));
            assert_eq!(result.is_ok(), n < WEBHOOKS_PER_TENANT_MAX);
        }
    }
    let largest = operation("default", "a", create(WEBHOOK_FILTER_BYTES_MAX, WEBHOOK_BATCH_MAX));
    assert_eq!(plane.run(largest.clone()).expect_err("the cluster is full").code(), "limit");
    let selector = Selector::Tenant(name("t0"));
    let transition = Transition::Delete;
    plane.run(change_state(selector, transition)).expect("deletes");
    plane.run(largest).expect("there is room");
}

#[test]
fn a_restore_repeats_the_deletion_of_a_webhook_and_reports_a_new_one() {
    let mut lost = TestControlPlane::new();
    lost.run_unchecked(Operation::Repair {}).expect("enables audit records");
    lost.run(operation("default", "old", create(1, 1))).expect("creates");
    let mut restored = restore(&copy(&lost));
    lost.run(operation("default", "old", WebhookStep::Delete)).expect("deletes");
    lost.run(operation("default", "new", create(1, 1))).expect("creates");
    assert_eq!(replay(&mut restored, &lost), ["webhook default/new"]);
    assert_eq!(query::webhooks(&restored.store, None), Ok(Vec::new()));
}

#[test]
fn an_authorization_header_stays_with_its_origin() {
    let mut plane = TestControlPlane::new();
    plane.run(operation("default", "a", create(1, 1))).expect("creates");
    for (url, given, is_accepted, expected) in [
        ("https://hooks.example/a", Some(vec![7]), true, Some(vec![7])),
        ("https://hooks.example/b?c=/", None, true, Some(vec![7])),
        ("http://hooks.example/a", None, false, Some(vec![7])),
        ("https://hooks.example:444/a", None, false, Some(vec![7])),
        ("https://hooks.example.test/a", None, false, Some(vec![7])),
        ("https://second.example/", Some(vec![8]), true, Some(vec![8])),
        ("https://third.example/", Some(Vec::new()), true, None),
        ("https://hooks.example/a", None, true, None),
    ] {
        let needs_feature = given.is_some();
        let sealed_authorization = given.map(Into::into);
        let options =
            WebhookOptions { url: Some(url.to_owned()), sealed_authorization, ..Default::default() };
        let update = operation("default", "a", WebhookStep::Update(options));
        assert_eq!(update.features().any(|one| one == Feature::OutboundAuthorization), needs_feature);
        assert_eq!(plane.run(update).is_ok(), is_accepted, "{url}");
        let stored = query::webhooks(&plane.store, None).expect("reads").remove(0);
        assert_eq!(stored.sealed_authorization.as_deref(), expected.as_ref(), "{url}");
    }
}
