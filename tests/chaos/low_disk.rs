//! A low disk refuses additions, and keeps room for denials.

use std::fs::File;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, FenceState, Transition};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::faketime::FakeClock;
use revoq_tests::mqtt::login;
use revoq_tests::wait::now_ms;
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until};
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::TIMEOUT;

const TENANT: &str = "greedy";
const JWT_SECRET: &str = "a-secret-of-at-least-thirty-two-bytes";
/// The reserve of the harness's small disk, in MiB.
const RESERVE_MIB: u64 = 38;

/// Resizes a ballast file, so that the small disk has `mib` free.
fn leave_free(fleet: &ProcessFleet, mib: u64) -> Result<()> {
    let data = fleet.data(fleet.small_disk().context("no replica has a small disk")?.0);
    let ballast = File::options().create(true).append(true).open(data.join("ballast"))?;
    let space = rustix::fs::statvfs(data)?;
    let length = (ballast.metadata()?.len() + space.f_bavail * space.f_frsize).saturating_sub(mib << 20);
    ballast.set_len(length)?;
    Ok(rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, length)?)
}

/// Creates a device with the most labels, which do not compress.
async fn create_device(channel: Channel, tenant: &str) -> Result<(), Status> {
    let random = || format!("{:030x}{:030x}", rand::random::<u128>() >> 8, rand::random::<u128>() >> 8);
    let labels = (0..64).map(|_| v1::Label { key: random(), value: random() }).collect();
    let request = v1::CreateDeviceRequest { tenant: tenant.into(), name: random(), labels };
    v1::devices_client::DevicesClient::new(channel).create(request).await.map(drop)
}

/// Returns whether a change was refused because of the disk. Fails on any other error.
fn is_refused<T>(result: Result<T, Status>) -> Result<bool> {
    let Err(status) = result else { return Ok(false) };
    ensure!(status.code() == Code::ResourceExhausted && status.message().contains("disk space"), "{status}");
    Ok(true)
}

/// Waits until replica `n` refuses new devices, or accepts them.
async fn wait_refuses(fleet: &ProcessFleet, n: usize, refuses: bool) -> Result<()> {
    until("the replica has measured the disks", TIMEOUT, || async {
        let result = create_device(fleet.channel(n)?, TENANT).await;
        Ok(is_refused(result).is_ok_and(|is_refused| is_refused == refuses).then_some(()))
    })
    .await
}

async fn wait_warning(fleet: &ProcessFleet, n: usize, texts: &[&str]) -> Result<()> {
    until("the status warns", TIMEOUT, || async {
        let warnings = fleet.status(n).await?.warnings;
        Ok(warnings.iter().any(|warning| texts.iter().all(|text| warning.contains(text))).then_some(()))
    })
    .await
}

/// Suspends, revokes and deletes a connected device's certificate, each with a confirmed fence.
async fn expect_denials(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    let session = until("the device connects", TIMEOUT, || async {
        Ok(fleet.connect(0, device, &device.name).await.ok())
    })
    .await?;
    for transition in [Transition::Suspend, Transition::Revoke, Transition::Delete] {
        let fence = fleet.change(0, transition, device.selector()).await?;
        ensure!(fence.nodes.iter().any(|node| node.state() == FenceState::Confirmed), "{fence:?}");
    }
    session.ended().await?;
    Ok(())
}

/// Trusts an authority whose devices are registered on first use.
async fn trust(fleet: &ProcessFleet) -> Result<ExternalAuthority> {
    let authority = ExternalAuthority::root("Pump factory")?;
    std::fs::write(fleet.directory().join("ca.pem"), authority.pem())?;
    let arguments =
        ["authority", "trust", "pumps", "--certificate", "ca.pem", "--registration", "on-first-use"];
    fleet.revoqctl_ok(&arguments).await?;
    Ok(authority)
}

async fn audited_suspensions(fleet: &ProcessFleet) -> Result<usize> {
    let listed = fleet.revoqctl_ok(&["audit", "list", "--all", "--output", "json"]).await?;
    Ok(listed.matches("\"suspend\"").count())
}

/// Suspends a device, and then repeats and alternates that in several ways.
async fn expect_repeats_store_nothing(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    let label = Some(v1::Label { key: "site".into(), value: "north".into() });
    let label = v1::DeviceLabel { tenant: "default".into(), label };
    fleet.change(0, Transition::Suspend, Selector::Label(label.clone())).await?;
    let suspend = async |selector| fleet.transition(0, Transition::Suspend, selector, false).await;
    // The first `suspension_holders_max` repetitions are stored, so that no undo lifts them.
    for _ in 0..8 {
        suspend(Selector::Label(label.clone())).await?;
        drop(suspend(device.selector()).await);
    }
    let before = audited_suspensions(fleet).await?;
    ensure!(before > 0, "the audit log lists no suspension");
    for _ in 0..100 {
        ensure!(is_refused(fleet.transition(0, Transition::Reactivate, device.selector(), false).await)?);
        let again = suspend(device.selector()).await;
        ensure!(again.as_ref().is_err_and(|status| status.message().contains("is suspended")), "{again:?}");
        let unknown = suspend(Selector::Fingerprint(vec![7; 32].into())).await;
        ensure!(unknown.as_ref().is_err_and(|status| status.code() == Code::NotFound), "{unknown:?}");
        let by_label = suspend(Selector::Label(label.clone())).await?;
        ensure!(fleet.fence(0, by_label.revision).await?.complete);
    }
    ensure!(audited_suspensions(fleet).await? == before, "a repeated denial was stored");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_fills_the_disk_does_not_stop_a_revocation_with_mounts() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { small_disk: Some(0), ..FleetConfig::sized(1, 1) }).await?;
    fleet.create_open_tenant(TENANT).await?;
    let first = fleet.issue("first").await?;
    let second = fleet.issue("second").await?;
    fleet.revoqctl_ok(&["device", "create", "repeated", "--label", "site=north"]).await?;
    let repeated = fleet.issue("repeated").await?;
    let newcomer = trust(&fleet).await?.leaf("newcomer", 1)?;
    leave_free(&fleet, 5 * RESERVE_MIB / 2)?;
    wait_warning(&fleet, 0, &["disk space is low", "may soon be refused"]).await?;
    let channel = fleet.channel(0)?;
    let mut is_full = false;
    while !is_full {
        for result in join_all((0..8).map(|_| create_device(channel.clone(), TENANT))).await {
            is_full |= is_refused(result)?;
        }
    }
    // How much of the last second's writes is on the disk depends on the machine's speed.
    until("only the tenant that grew is refused", TIMEOUT, || async {
        leave_free(&fleet, 7 * RESERVE_MIB / 4)?;
        let is_stopped = is_refused(create_device(channel.clone(), TENANT).await)?;
        Ok((is_stopped && !is_refused(create_device(channel.clone(), "default").await)?).then_some(()))
    })
    .await?;
    // A compaction may free a little, which must not end the refusals.
    leave_free(&fleet, RESERVE_MIB)?;
    wait_warning(&fleet, 0, &["add data are refused", "device data are greedy"]).await?;
    expect_denials(&fleet, &first).await?;
    ensure!(fleet.connect_leaf(0, &newcomer, "newcomer").await?.is_none(), "registered on first use");
    let refused = fleet.revoqctl_ok(&["session", "refused"]).await?;
    ensure!(refused.contains("low on disk space"), "{refused}");
    expect_repeats_store_nothing(&fleet, &repeated).await?;

    fleet.replica_process(0).kill().await?;
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    leave_free(&fleet, RESERVE_MIB / 3)?;
    wait_refuses(&fleet, 0, true).await?;
    expect_denials(&fleet, &second).await?;
    fleet.revoqctl_ok(&["device", "delete", "second", "--yes", "--wait"]).await?;

    leave_free(&fleet, 4 * RESERVE_MIB)?;
    wait_refuses(&fleet, 0, false).await?;
    fleet.change(0, Transition::Reactivate, repeated.selector()).await?;
    until("the newcomer is registered", TIMEOUT, || fleet.connect_leaf(0, &newcomer, "newcomer")).await?;
    Ok(())
}

/// Connects a persistent client with its tenant's token. Returns `None` if it is rejected.
async fn persistent(fleet: &ProcessFleet, tenant: &str, id: &str) -> Result<Option<MqttTestClient>> {
    let connect = Connect { username: Some(token(tenant).parse()?), ..packets::persistent(id, 3600)? };
    Ok(MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?.ok())
}

fn token(tenant: &str) -> String {
    format!("token-of-{tenant}-0123456789")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_adds_ever_new_subscriptions_does_not_stop_the_log_with_mounts() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { small_disk: Some(0), ..FleetConfig::sized(1, 1) }).await?;
    fleet.create_open_tenant(TENANT).await?;
    for tenant in [TENANT, "default"] {
        let request = v1::CreateTokenRequest {
            tenant: tenant.into(),
            device: "device".into(),
            text: token(tenant),
            ..Default::default()
        };
        v1::tokens_client::TokensClient::new(fleet.channel(0)?).create(request).await?;
    }
    fleet.set("client_certificate", "optional").await?;
    fleet.set("sessions", "replicated").await?;
    until("the session is stored", TIMEOUT, || persistent(&fleet, TENANT, "hoarder")).await?;
    let mut hoarder = persistent(&fleet, TENANT, "hoarder").await?.context("rejected")?;
    hoarder.subscribe("own").await?;
    drop(hoarder);
    let name = || format!("{:032x}", rand::random::<u128>());
    until("only the tenant that grew is refused", TIMEOUT, || async {
        leave_free(&fleet, 2 * RESERVE_MIB + 4)?;
        let mut hoarder = persistent(&fleet, TENANT, "hoarder").await?.context("cannot resume")?;
        for _ in 0..50 {
            if hoarder.subscribe(&name().repeat(30)).await.is_ok() {
                continue;
            }
            let is_stopped = persistent(&fleet, TENANT, &name()).await?.is_none();
            let Some(mut other) = persistent(&fleet, "default", &name()).await? else { break };
            return Ok((is_stopped && other.subscribe(&name()).await.is_ok()).then_some(()));
        }
        Ok(None)
    })
    .await?;
    let mut hoarder = persistent(&fleet, TENANT, "hoarder").await?.context("cannot resume")?;
    ensure!(hoarder.is_session_present());
    hoarder.publish("own", "still delivered").await?;
    ensure!(hoarder.next_message().await?.payload == "still delivered");
    Ok(())
}

async fn revoke_new_jwt(channel: Channel, tenant: &str) -> Result<(), Status> {
    let jti = (0..30).map(|_| format!("{:032x}", rand::random::<u128>())).collect();
    let request =
        v1::RevokeJwtRequest { tenant: tenant.into(), name: "sso".into(), jti, ..Default::default() };
    v1::jwts_client::JwtsClient::new(channel).revoke(revoq_proto::without_wait(request)).await.map(drop)
}

/// Returns whether a device that is not registered can connect with a JWT.
async fn accepts_new_jwt(fleet: &ProcessFleet) -> Result<bool> {
    let now = now_ms()? / 1_000;
    let claims = json!({"iss": "default", "aud": "mqtt", "sub": "pump", "iat": now, "exp": now + 600});
    let signed =
        [json!({"alg": "HS256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, JWT_SECRET.as_bytes()), signed.as_bytes());
    let connect =
        login(Version::V5, "jwt", Some(&format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))))?;
    Ok(MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?.is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_revokes_ever_new_jwts_does_not_stop_another_with_mounts() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { small_disk: Some(0), ..FleetConfig::sized(1, 1) }).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    clock.restart(&fleet, 0).await?;
    fleet.wait_ready().await?;
    fleet.create_open_tenant(TENANT).await?;
    fleet.set("client_certificate", "off").await?;
    std::fs::write(fleet.directory().join("secret"), JWT_SECRET)?;
    for tenant in [TENANT, "default"] {
        let trust = format!(
            "jwt trust sso --tenant {tenant} --issuer {tenant} --audience mqtt --secret-file secret --create-devices --wait"
        );
        fleet.revoqctl_ok(&trust.split(' ').collect::<Vec<_>>()).await?;
    }
    leave_free(&fleet, RESERVE_MIB)?;
    wait_refuses(&fleet, 0, true).await?;
    ensure!(!accepts_new_jwt(&fleet).await?, "registered on first use");
    let refused = fleet.revoqctl_ok(&["session", "refused"]).await?;
    ensure!(refused.contains("low on disk space"), "{refused}");

    let channel = fleet.channel(0)?;
    let mut is_full = false;
    while !is_full {
        for result in join_all((0..8).map(|_| revoke_new_jwt(channel.clone(), TENANT))).await {
            is_full |= is_refused(result)?;
        }
    }
    until("only the tenant that grew is refused", TIMEOUT, || async {
        leave_free(&fleet, RESERVE_MIB / 2 + 2)?;
        let is_stopped = is_refused(revoke_new_jwt(channel.clone(), TENANT).await)?;
        Ok((is_stopped && !is_refused(revoke_new_jwt(channel.clone(), "default").await)?).then_some(()))
    })
    .await?;

    leave_free(&fleet, RESERVE_MIB / 3)?;
    until("the disk is critical", TIMEOUT, || async {
        Ok(is_refused(revoke_new_jwt(channel.clone(), "default").await)?.then_some(()))
    })
    .await?;
    fleet.revoqctl_ok(&["jwt", "suspend", "sso", "--tenant", TENANT, "--wait"]).await?;
    // Entries can be pruned once they are two minutes old.
    clock.set(250)?;
    until("the audit log is pruned", TIMEOUT, || async {
        fleet.revoqctl_ok(&["cluster", "accept-clock"]).await?;
        fleet.revoqctl_ok(&["audit", "prune", "archive", "--older-than", "2m"]).await?;
        let listed = fleet.revoqctl_ok(&["audit", "list", "--all", "--output", "json"]).await?;
        Ok((!listed.contains("tenant.create")).then_some(()))
    })
    .await?;

    leave_free(&fleet, 4 * RESERVE_MIB)?;
    wait_refuses(&fleet, 0, false).await?;
    until("the device is registered", TIMEOUT, || async { Ok(accepts_new_jwt(&fleet).await?.then_some(())) })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_low_disk_counts_only_if_the_majority_needs_it_with_mounts() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { small_disk: Some(1), ..FleetConfig::sized(3, 1) }).await?;
    fleet.create_open_tenant(TENANT).await?;
    leave_free(&fleet, RESERVE_MIB)?;
    let device = fleet.issue("device").await?;
    for n in 0..3 {
        wait_warning(&fleet, n, &["disk space is low"]).await?;
        wait_refuses(&fleet, n, false).await?;
    }
    fleet.replica_process(2).kill().await?;
    wait_refuses(&fleet, 0, true).await?;
    until("a denial commits", TIMEOUT, || async {
        Ok(fleet.change(0, Transition::Revoke, device.selector()).await.ok())
    })
    .await?;
    fleet.start_replica(2).await?;
    wait_refuses(&fleet, 0, false).await
}
