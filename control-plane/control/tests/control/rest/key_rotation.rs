//! Rotating the key-encryption key of in-process replicas.

use std::time::Duration;

use anyhow::{Result, ensure};
use prost::Message as _;
use rcgen::{CertificateParams, KeyPair};
use revoq_control::{KeyEncryptionKey, NodeKind, Seal as _};
use revoq_credentials::{Authority, Fingerprint, Millis, Selector, Status, Transition, pem};
use revoq_proto::v1;
use revoq_proto::v1::keys_client::KeysClient;
use revoq_proto::v1::node_client::NodeClient;
use revoq_state::Operation;
use revoq_state::cluster::key_rotation::KeyRotationStep;
use serde_json::json;

use super::{RestClient, on_loopback};
use crate::support::{TENANT, TestCluster, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_tokens_and_idempotency_keys_outlast_a_rotation() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let issue = json!({"device": "pump"});
    ensure!(client.post(0, "/api/v1/certificates", "first", &issue).await?.0 == 201);
    // An abandoned attempt must not block the next one.
    replicas.get(0).commit(Operation::RotateKey { step: KeyRotationStep::Begin }).await?;
    let (code, rotated) = client.request(0, "POST", "/api/v1/keys/rotate", Some(json!({}))).await?;
    ensure!(code == 200, "{rotated}");
    until("the old key is erased", async || {
        let (_, keys) = client.get(0, "/api/v1/keys").await?;
        Ok((keys["key"] != 0 && keys["replicas"][0]["keys"] == json!([keys["key"]])).then_some(()))
    })
    .await?;
    let token = client.token;
    replicas.stop().await;
    replicas.restart().await?;
    let client = RestClient { replicas: &replicas, token };
    ensure!(client.post(0, "/api/v1/certificates", "first", &issue).await?.1["repeated"] == true);
    ensure!(client.post(0, "/api/v1/certificates", "second", &issue).await?.0 == 201);
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_offer_made_with_the_old_key_does_not_reveal_the_new_one() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let old = KeyEncryptionKey::from_bytes(&std::fs::read(replicas.data(0).join("key-encryption-key"))?)?;
    KeysClient::new(replicas.channel(0)?).rotate(v1::RotateKeyRequest {}).await?;
    let mut client = NodeClient::new(replicas.channel_as(0, &replicas.anonymous()?)?);
    let request = v1::JoinRequest {
        token: replicas.get(0).create_join_token(NodeKind::Broker, Some(1), Duration::from_secs(600)).await?,
        kind: v1::NodeKind::Broker.into(),
        name: "node".into(),
        address: replicas.get(0).address().to_string(),
        csr: CertificateParams::default()
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
            .der()
            .to_vec()
            .into(),
        features: revoq_credentials::features::known(),
        ..Default::default()
    };
    let of_broker = client.join(request.clone()).await?.into_inner().certificates;
    let text = std::fs::read_to_string(replicas.data(0).join("certificate.pem"))?;
    let of_replica = pem::decode_all("chain", pem::CERTIFICATE, &text)?.into_iter().map(Into::into).collect();
    for (kind, certificates, is_repeated_join) in [
        (v1::NodeKind::Broker, of_broker.clone(), true),
        (v1::NodeKind::Replica, of_broker, false),
        (v1::NodeKind::Replica, of_replica, false),
    ] {
        let request = v1::JoinRequest { kind: kind.into(), ..request.clone() };
        let key =
            KeyEncryptionKey::from_bytes(&old.keyed_hash(b"revoq: join offers", &request.encode_to_vec()))?;
        let offer =
            key.seal(&v1::JoinResponse { certificates, ..Default::default() }.encode_to_vec())?.into();
        ensure!(
            client.join(v1::JoinRequest { offer, ..request }).await.is_ok() == is_repeated_join,
            "{kind:?}"
        );
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_finishes_an_interrupted_rotation() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let der = CertificateParams::default()
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .der()
        .to_vec();
    let authority = Authority {
        tenant: TENANT.parse()?,
        name: "damaged".parse()?,
        status: Status::ACTIVE,
        fingerprint: Fingerprint::of(&der),
        not_before: Millis(0),
        not_after: revoq_credentials::x509::parse(&der)?.not_after,
        der,
        created: Millis(0),
        sealed_key: Some(vec![1]),
        first_use: None,
        changed: None,
        issuers: None,
    };
    let selector = Selector::Authority { tenant: authority.tenant.clone(), name: authority.name.clone() };
    replicas.get(0).commit(Operation::CreateAuthority { authority }).await?;
    let rotated = KeysClient::new(replicas.channel(0)?).rotate(v1::RotateKeyRequest {}).await?.into_inner();
    ensure!(rotated.warnings.concat().contains("default/damaged cannot be decrypted"), "{rotated:?}");
    replicas.stop().await;
    replicas.restart().await?;
    let held = async || -> Result<usize> {
        let keys = KeysClient::new(replicas.channel(0)?).show(v1::ShowKeysRequest {}).await?.into_inner();
        Ok(keys.replicas[0].inventory.as_ref().map_or(0, |inventory| inventory.keys.len()))
    };
    ensure!(held().await? == 2);
    let delete = Operation::Transition { selector, transition: Transition::Delete, comment: String::new() };
    replicas.get(0).commit(delete).await?;
    until("the old key is erased", async || Ok((held().await? == 1).then_some(()))).await?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_only_the_old_key_suspends_but_cannot_sign() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let issue = json!({"device": "pump"});
    let file = replicas.data(0).join("key-encryption-key");
    client.post(0, "/api/v1/certificates", "first", &issue).await?;
    let old = std::fs::read(&file)?;
    let token = client.token;
    KeysClient::new(replicas.channel(0)?).rotate(v1::RotateKeyRequest {}).await?;
    until("the old key is erased", async || {
        Ok(std::fs::read(&file)?.windows(old.len()).all(|bytes| bytes != old).then_some(()))
    })
    .await?;
    replicas.stop().await;
    std::fs::write(&file, old)?;
    replicas.restart().await?;
    let client = RestClient { replicas: &replicas, token };
    let (code, problem) = client.post(0, "/api/v1/certificates", "second", &issue).await?;
    ensure!(code == 503 && problem.to_string().contains("start a replica that has it"), "{problem}");
    let suspension = Some(json!({"state": "suspended"}));
    ensure!(client.request(0, "PUT", "/api/v1/devices/pump/state", suspension).await?.0 == 200);
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_administrators_renew_and_retire_the_cluster_authority() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let operator = RestClient::create(&replicas, "olga", v1::Role::Operator, "").await?;
    for (action, body) in [("renew", json!({})), ("retire", json!({"force": true}))] {
        until("the replica has moved", async || {
            Ok((client.get(0, "/api/v1/cluster-authority").await?.1["pending_nodes"] == json!([]))
                .then_some(()))
        })
        .await?;
        let path = format!("/api/v1/cluster-authority/{action}");
        ensure!(operator.request(0, "POST", &path, Some(body.clone())).await?.0 == 403);
        for is_first in [true, false] {
            let (_, status) = client.request(0, "POST", &path, Some(body.clone())).await?;
            ensure!(status["generation"] == 2 && status["changed"] == is_first, "{status}");
        }
    }
    replicas.stop().await;
    Ok(())
}
