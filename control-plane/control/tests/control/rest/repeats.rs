//! A caller that lost the response to a state change repeats it, and can still wait for the fence.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::{repeat, v1};
use serde_json::json;
use tonic::Code;

use super::{RestClient, create_device, on_loopback};
use crate::support::{TENANT, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_state_change_names_a_revision_that_covers_the_first() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let password = json!({"username": "pump", "device": "pump", "iterations": 4096});
    client.request(0, "POST", "/api/v1/passwords", Some(password)).await?;
    let path = "/api/v1/passwords/pump/state";
    for (state, expected) in [("suspended", 200), ("active", 200), ("revoked", 200), ("deleted", 404)] {
        let (_, first) = client.request(0, "PUT", path, Some(json!({"state": state}))).await?;
        let first = first["revision"].as_u64().with_context(|| format!("{state}: {first}"))?;
        let by_selector = json!({"selector": {"password": "pump"}, "state": state});
        for (code, again) in [
            client.request(1, "PUT", path, Some(json!({"state": state}))).await?,
            client.request(2, "POST", "/api/v1/transitions", Some(by_selector)).await?,
        ] {
            ensure!(code == expected && again["revision"].as_u64() >= Some(first), "{state}: {code} {again}");
            let (_, fence) = client.get(1, &format!("/api/v1/fences/{}?wait=15", again["revision"])).await?;
            ensure!(fence["effective"] == true, "{fence}");
        }
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_rejects_a_repeat_and_reports_the_revision() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    create_device(&replicas, TENANT, "pump").await?;
    let device = Selector::Device(v1::DeviceName { tenant: TENANT.to_owned(), name: "pump".to_owned() });
    let request = |transition: v1::Transition| v1::TransitionRequest {
        transition: transition.into(),
        selector: Some(v1::Selector { selector: Some(device.clone()) }),
        ..Default::default()
    };
    let mut client = CredentialsClient::new(replicas.channel(0)?);
    let first = client.transition(request(v1::Transition::Revoke)).await?.into_inner();
    let again = client.transition(request(v1::Transition::Revoke)).await.err().context("must fail")?;
    ensure!(again.code() == Code::FailedPrecondition && repeat::revision(&again) >= Some(first.revision));
    let illegal = client.transition(request(v1::Transition::Reactivate)).await.err().context("must fail")?;
    ensure!(repeat::revision(&illegal).is_none() && repeat::unchanged(&illegal).is_none(), "{illegal:?}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_hold_is_refused() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    create_device(&replicas, TENANT, "pump").await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    for (query, reason, is_refused) in [
        ("?dry_run=true", "superseded", false),
        ("?dry_run=true", "certificateHold", true),
        ("", "certificateHold", true),
    ] {
        let path = format!("/api/v1/devices/pump/state{query}");
        let body = json!({"state": "revoked", "reason": reason});
        let (code, done) = client.request(0, "PUT", &path, Some(body)).await?;
        ensure!(
            if is_refused {
                code == 400 && done["remedy"].to_string().contains("suspend")
            } else {
                code == 200
            },
            "{done}"
        );
    }
    replicas.stop().await;
    Ok(())
}
