//! A recovered cluster neither reuses the revisions of its lost history, nor forgets the denials in it.

use revoq_mqtt::Version;
use revoq_proto::v1;
use revoq_tests::credential::{CredentialKind, TestCredential};
use revoq_tests::released::{FOURTH, THIRD, UnpackedRelease};

use super::replay::export;
use super::*;

/// The replica that survives.
const SURVIVOR: usize = 0;

/// Broker nodes keep their sessions through an outage.
pub(crate) fn patient(plan: FleetConfig) -> FleetConfig {
    let settings = vec![("stale_grace", "1h"), ("client_certificate", "optional"), ("sessions", "node")];
    FleetConfig { settings, brokers: 1, ..plan }
}

pub(crate) async fn stop_survivor(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_for_agreement(RESTORE_TIMEOUT).await?;
    fleet.replica_process(SURVIVOR).terminate(RESTORE_TIMEOUT).await?;
    fleet.leader().await.map(drop)
}

/// Runs `revoqctl` on a replica that will be lost.
pub(crate) async fn in_lost_history(fleet: &ProcessFleet, line: &str) -> Result<String> {
    Ok(succeed(fleet, &format!("--context {} {line}", fleet.data(1).display())).await?.out)
}

/// Loses the other replicas, and returns their last revision.
pub(crate) async fn force_recovery(fleet: &ProcessFleet) -> Result<u64> {
    let last = fleet.status(1).await?.revision;
    for n in [1, 2] {
        fleet.replica_process(n).kill().await?;
    }
    fleet.start_replica(SURVIVOR).await?;
    until("the survivor responds", RESTORE_TIMEOUT, || async { Ok(fleet.status(SURVIVOR).await.ok()) })
        .await?;
    let line =
        format!("--context {} cluster force-recover --others-are-lost", fleet.data(SURVIVOR).display());
    let done = succeed(fleet, &line).await?;
    ensure!(done.err.contains("are lost"), "{done:?}");
    fleet.replica_process(SURVIVOR).wait_for_exit(RESTORE_TIMEOUT).await?;
    start_survivor(fleet).await?;
    Ok(last)
}

async fn start_survivor(fleet: &ProcessFleet) -> Result<()> {
    fleet.start_replica(SURVIVOR).await?;
    let is_ready = || async { Ok(fleet.replica_ready(SURVIVOR).await.then_some(())) };
    until("the survivor is ready", RESTORE_TIMEOUT, is_ready).await
}

async fn warnings(fleet: &ProcessFleet) -> Result<String> {
    Ok(fleet.status(SURVIVOR).await?.warnings.join("\n"))
}

async fn expect_lost(fleet: &ProcessFleet, revision: u64) -> Result<()> {
    ensure!(fleet.status(SURVIVOR).await?.revision > revision, "the revision fell");
    let fence = run(fleet, &format!("cluster fence {revision}")).await?;
    ensure!(fence.code != 0 && fence.err.contains("was lost"), "{fence:?}");
    Ok(())
}

/// The broker node's revision is one that the survivor would reuse after its revocation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_ahead_of_the_survivor_takes_a_snapshot() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(FleetConfig::default())).await?;
    let stolen = fleet.issue("stolen").await?;
    let honest = fleet.issue("honest").await?;
    let mut session = resume(fleet, &stolen).await?;
    stop_survivor(fleet).await?;
    for change in ["suspend", "reactivate"].repeat(8) {
        in_lost_history(fleet, &format!("device {change} honest --wait")).await?;
    }
    fleet.broker_process(0).pause().await?;
    let last = force_recovery(fleet).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    let revision =
        fleet.transition(SURVIVOR, v1::Transition::Revoke, stolen.selector(), false).await?.revision;
    for n in 0..20 {
        fleet.issue(&format!("later-{n}")).await?;
    }
    fleet.broker_process(0).resume().await?;
    let fence = fleet.fence(SURVIVOR, revision).await?;
    ensure!(fence.nodes[1].state() == v1::FenceState::Confirmed, "{fence:?}");
    ensure!(session.ping().await.is_err(), "the session outlived the fence");
    resume(fleet, &honest).await?;
    ensure!(!is_accepted(fleet, &stolen).await, "the revoked certificate is accepted");
    expect_lost(fleet, last).await
}

/// Starts the release of `commit` with `brokers` broker nodes.
async fn start_released(commit: &str, plan: FleetConfig, brokers: usize) -> Result<ProcessFleet> {
    let binaries = UnpackedRelease::find(commit)?.binaries(0..plan.replicas, 0..brokers);
    ProcessFleet::start(FleetConfig { binaries, brokers, ..patient(plan) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_keeps_the_denials_that_a_broker_knows() -> Result<()> {
    let fleet = ProcessFleet::start(patient(FleetConfig::default())).await?;
    let stolen = fleet.issue("stolen").await?;
    let honest = fleet.issue("honest").await?;
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "device revoke stolen --yes --wait").await?;
    force_recovery(&fleet).await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    for change in ["suspend", "reactivate"] {
        succeed(&fleet, &format!("device {change} honest --wait")).await?;
    }
    resume(&fleet, &honest).await?;
    ensure!(!is_accepted(&fleet, &stolen).await, "the revocation was forgotten");
    ensure!(fleet.issue("stolen").await.is_err(), "only the certificate is revoked, not the device");
    let told = warnings(&fleet).await?;
    ensure!(told.contains("1 in force again, 0 failed"), "{told}");
    succeed(&fleet, "audit verify").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_join_was_lost_reports_its_denials_and_exits() -> Result<()> {
    let fleet = ProcessFleet::start(patient(FleetConfig::default())).await?;
    let stolen = fleet.issue("stolen").await?;
    let honest = fleet.issue("honest").await?;
    fleet.broker_process(0).terminate(RESTORE_TIMEOUT).await?;
    stop_survivor(&fleet).await?;
    fleet.start_broker(0).await?;
    let mut session = resume(&fleet, &honest).await?;
    in_lost_history(&fleet, "device revoke stolen --yes --wait").await?;
    force_recovery(&fleet).await?;
    fleet.broker_process(0).wait_for_exit(RESTORE_TIMEOUT).await?;
    ensure!(session.ping().await.is_err());
    fleet.start_broker(0).await?;
    resume(&fleet, &honest).await?;
    ensure!(!is_accepted(&fleet, &stolen).await, "the revocation was forgotten");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_takes_a_lost_crl_source_from_a_saved_audit_log() -> Result<()> {
    let fleet = ProcessFleet::start(patient(FleetConfig::default())).await?;
    let root = revoq_tests::external::ExternalAuthority::root("Plant")?;
    std::fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    std::fs::write(fleet.directory().join("plant.crl"), root.crl(1, [])?)?;
    succeed(&fleet, "authority trust plant --certificate plant.pem").await?;
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "crl import lost plant.crl").await?;
    let saved = in_lost_history(&fleet, "audit list --all --output json").await?;
    std::fs::write(fleet.directory().join("saved.json"), saved)?;
    force_recovery(&fleet).await?;
    succeed(&fleet, "audit replay saved.json --finish").await?;
    let status = succeed(&fleet, "crl status --output json").await?.out;
    ensure!(status.contains("awaiting_reload"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_takes_a_lost_intermediate_from_a_saved_audit_log() -> Result<()> {
    let fleet = ProcessFleet::start(patient(FleetConfig::default())).await?;
    let root = revoq_tests::external::ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    std::fs::write(fleet.directory().join("pump.der"), &line.leaf("pump", 1)?.chain[0])?;
    for (file, pem) in [("root.pem", root.pem()), ("line.pem", line.pem())] {
        std::fs::write(fleet.directory().join(file), pem)?;
    }
    succeed(&fleet, "authority trust root --certificate root.pem").await?;
    succeed(&fleet, "certificate register pump pump.der").await?;
    std::fs::write(
        fleet.directory().join("old.json"),
        succeed(&fleet, "audit list --after 0 --limit 2 -o json").await?.out,
    )?;
    fleet.broker_process(0).terminate(RESTORE_TIMEOUT).await?;
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "authority trust line --certificate line.pem").await?;
    in_lost_history(&fleet, "authority suspend root").await?;
    std::fs::write(
        fleet.directory().join("saved.json"),
        in_lost_history(&fleet, "audit list --after 2 -o json").await?,
    )?;
    force_recovery(&fleet).await?;
    let outdated = succeed(&fleet, "audit replay old.json").await?;
    ensure!(outdated.err.contains("the files end at entry 2"), "{outdated:?}");
    let before = succeed(&fleet, "certificate list").await?.out;
    succeed(&fleet, "audit replay saved.json").await?;
    until("the certificate is denied", RESTORE_TIMEOUT, || async {
        Ok(succeed(&fleet, "certificate list").await?.out.contains("suspended").then_some(()))
    })
    .await?;
    ensure!(!before.contains("suspended"), "{before}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_takes_denials_but_no_grants_from_a_saved_audit_log() -> Result<()> {
    let fleet = ProcessFleet::start(patient(FleetConfig::default())).await?;
    let [stolen, paused, honest] =
        [fleet.issue("stolen").await?, fleet.issue("paused").await?, fleet.issue("honest").await?];
    succeed(&fleet, "device suspend paused").await?;
    fleet.broker_process(0).terminate(RESTORE_TIMEOUT).await?;
    stop_survivor(&fleet).await?;
    for line in [
        "device revoke stolen --yes",
        "device reactivate paused",
        "token create new",
        "device revoke new --yes",
    ] {
        in_lost_history(&fleet, line).await?;
    }
    let log = in_lost_history(&fleet, "audit list --all --output json").await?;
    std::fs::write(fleet.directory().join("audit.json"), log)?;
    force_recovery(&fleet).await?;
    let replayed = succeed(&fleet, "audit replay audit.json").await?;
    ensure!(replayed.out.contains("reactivate"), "{replayed:?}");
    ensure!(warnings(&fleet).await?.contains("forced recovery"), "the operator is not told");
    succeed(&fleet, "audit replay --finish").await?;
    ensure!(!warnings(&fleet).await?.contains("forced recovery"), "the warning stays");
    fleet.start_broker(0).await?;
    fleet.broker_ready(0, RESTORE_TIMEOUT).await?;
    resume(&fleet, &honest).await?;
    ensure!(!is_accepted(&fleet, &stolen).await && !is_accepted(&fleet, &paused).await, "a denial is lost");
    ensure!(succeed(&fleet, "device show new").await?.out.contains("revoked"), "a new device is not revoked");
    Ok(())
}

/// Restores one backup twice. Each lost history has a password that the broker node has looked up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_restore_of_a_backup_begins_an_epoch() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let honest = fleet.issue("honest").await?;
    succeed(fleet, "cluster backup state.backup").await?;
    for _ in 0..2 {
        let password = TestCredential::new(fleet, CredentialKind::Password, "lost").await?;
        let connect = || async {
            let packet = password.connect(Version::V5, "lost")?;
            Ok(MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, packet).await?.ok())
        };
        let mut session = until("the password is accepted", RESTORE_TIMEOUT, connect).await?;
        let last = fleet.status(0).await?.revision;
        destroy_all_replicas(fleet).await?;
        let offset = fleet.broker_process(0).log_length();
        let context = restore(fleet, &fleet.directory().join("state.backup")).await?;
        let waits =
            || async { Ok(fleet.broker_process(0).log_since(offset).contains("audit replay").then_some(())) };
        until("the broker reaches the restored replica", RESTORE_TIMEOUT, waits).await?;
        succeed(fleet, &format!("{context} audit replay --finish")).await?;
        succeed(fleet, NO_UNKNOWN_BROKERS).await?;
        fleet.set("anonymous", "refuse").await?;
        ensure!(session.ping().await.is_err(), "the session of a lost password continues");
        resume(fleet, &honest).await?;
        ensure!(connect().await?.is_none(), "a lost password is accepted");
        expect_lost(fleet, last).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_lost_labels_is_listed_and_revokes_no_other_device() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..FleetConfig::default() }).await?;
    for (device, site) in [("stayed", "east"), ("moved", "west")] {
        fleet.issue(device).await?;
        succeed(&fleet, &format!("device label {device} site={site}")).await?;
    }
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "certificate revoke --label site=east --yes").await?;
    in_lost_history(&fleet, "device label moved site=north").await?;
    in_lost_history(&fleet, "device label stayed site=west").await?;
    in_lost_history(&fleet, "certificate delete --label site=west --yes").await?;
    let saved = in_lost_history(&fleet, "audit list --all --output json").await?;
    std::fs::write(fleet.directory().join("audit.json"), saved)?;
    force_recovery(&fleet).await?;
    let replayed = succeed(&fleet, "audit replay audit.json").await?;
    ensure!(replayed.out.matches("labels may have been lost").count() == 1, "{replayed:?}");
    for (device, state) in [("stayed", "revoked"), ("moved", "suspended")] {
        let shown = succeed(&fleet, &format!("certificate list --device {device}")).await?;
        ensure!(shown.out.contains(state), "{shown:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_revokes_a_device_that_a_password_created() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..single_replica_plan() }).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    TestCredential::new(&fleet, CredentialKind::Password, "kiosk").await?;
    succeed(&fleet, "device revoke kiosk --yes").await?;
    let token = TestCredential::new(&fleet, CredentialKind::Token, "meter").await?;
    fleet.change(0, v1::Transition::Revoke, token.selector).await?;
    export(&fleet, "audit.json").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    let replayed = succeed(&fleet, &format!("{context} audit replay audit.json")).await?;
    ensure!(
        replayed.out.contains("its target was lost"),
        "the token's revocation is not listed: {replayed:?}"
    );
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    ensure!(succeed(&fleet, "device show kiosk").await?.out.contains("revoked"), "the revocation is dropped");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_cluster_remembers_the_grace_period_that_a_broker_still_has() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    fleet.set("stale_grace", "never").await?;
    fleet.broker_process(0).pause().await?;
    succeed(&fleet, "setting set stale_grace 2s").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    restore_without_log(&fleet).await?;
    let fence = fleet.set("anonymous", "refuse").await?;
    ensure!(fence.nodes.last().is_some_and(|node| node.state() == v1::FenceState::Unconfirmed), "{fence:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fences_wait_for_an_unreachable_broker_whose_join_was_lost() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    let stolen = fleet.issue("stolen").await?;
    fleet.broker_process(0).terminate(RESTORE_TIMEOUT).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    fleet.set("stale_grace", "never").await?;
    fleet.start_broker(0).await?;
    let _session = resume(&fleet, &stolen).await?;
    fleet.broker_process(0).pause().await?;
    export(&fleet, "audit.json").await?;
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    // The backup's grace period ends before the replay shows the longer one.
    succeed(&fleet, &format!("{context} device suspend stolen --wait")).await?;
    succeed(&fleet, &format!("{context} audit replay audit.json --finish")).await?;

    let blocked = run(&fleet, "device revoke stolen --yes --wait").await?;
    ensure!(
        blocked.code == 7 && blocked.err.matches("`revoqctl node declare-dead 0`").count() == 1,
        "{blocked:?}"
    );
    ensure!(warnings(&fleet).await?.contains("`revoqctl node declare-dead 0`"));
    fleet.broker_process(0).kill().await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    let done = succeed(&fleet, "device delete stolen --yes --wait").await?;
    ensure!(done.out.contains("unknown-brokers") && done.out.contains("declared dead by"), "{done:?}");
    ensure!(!warnings(&fleet).await?.contains("declare-dead"), "the warning stays");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_fence_relies_on_a_grace_period_whose_increase_may_be_lost() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 1, ..FleetConfig::default() }).await?;
    let stolen = fleet.issue("stolen").await?;
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "setting set stale_grace 1h --wait").await?;
    let _session = resume(&fleet, &stolen).await?;
    fleet.broker_process(0).pause().await?;
    force_recovery(&fleet).await?;
    succeed(&fleet, "audit replay --finish").await?;
    let blocked = run(&fleet, "device revoke stolen --yes --wait").await?;
    ensure!(blocked.code == 7 && blocked.err.contains("`revoqctl node declare-dead 0`"), "{blocked:?}");
    ensure!(warnings(&fleet).await?.contains("`revoqctl node declare-dead 0`"));
    fleet.broker_process(0).kill().await?;
    succeed(&fleet, NO_UNKNOWN_BROKERS).await?;
    succeed(&fleet, "device delete stolen --yes --wait").await.map(drop)
}

/// Restores `state.backup`, and opens the cluster without replaying anything.
pub(crate) async fn restore_without_log(fleet: &ProcessFleet) -> Result<()> {
    destroy_all_replicas(fleet).await?;
    let context = restore(fleet, &fleet.directory().join("state.backup")).await?;
    succeed(fleet, &format!("{context} audit replay --finish")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_the_wait_for_unknown_brokers_ends_with_the_grace_period() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    restore_without_log(&fleet).await?;
    let is_fenced =
        || async { Ok(succeed(&fleet, "audit list --all").await?.out.contains("node 0").then_some(())) };
    until("the unknown broker nodes are fenced", RESTORE_TIMEOUT, is_fenced).await?;
    ensure!(!warnings(&fleet).await?.contains("declare-dead"), "the warning stays");
    let fence = fleet.set("anonymous", "refuse").await?;
    ensure!(fence.nodes.len() == 1, "{fence:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_broker_waits_for_the_report_of_a_running_one() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 2, ..patient(FleetConfig::default()) }).await?;
    let stolen = fleet.issue("stolen").await?;
    let honest = fleet.issue("honest").await?;
    fleet.broker_process(0).terminate(RESTORE_TIMEOUT).await?;
    stop_survivor(&fleet).await?;
    in_lost_history(&fleet, "device revoke stolen --yes --wait").await?;
    fleet.broker_process(1).pause().await?;
    force_recovery(&fleet).await?;
    fleet.start_broker(0).await?;
    let waits = || async { Ok(fleet.broker_process(0).log().contains("report lost denials").then_some(())) };
    until("the restarted broker is told to wait", RESTORE_TIMEOUT, waits).await?;
    fleet.broker_process(1).resume().await?;
    fleet.broker_ready(0, RESTORE_TIMEOUT).await?;
    ensure!(!is_accepted(&fleet, &stolen).await, "the revoked device is accepted");
    resume(&fleet, &honest).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_the_backup_of_an_earlier_release_needs_no_declaration_with_releases() -> Result<()> {
    let fleet = start_released(THIRD, single_replica_plan(), 0).await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    fleet.upgrade_replica(0).await?;
    restore_without_log(&fleet).await?;
    let update = fleet.first_fence_update(0, fleet.status(0).await?.revision).await?;
    let unknown = update.nodes.iter().find(|line| line.node == 0).map(v1::FenceNode::state);
    ensure!(unknown == Some(v1::FenceState::Waiting) && !update.complete, "{update:?}");
    Ok(())
}

pub(crate) async fn try_connect(
    fleet: &ProcessFleet,
    leaf: &revoq_tests::LeafCertificate,
) -> Result<Option<MqttTestClient>> {
    Ok(MqttTestClient::connect(fleet.broker(0), fleet.tls(Some(leaf))?, Version::V5, "").await?.ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_device_reaches_its_repeated_and_its_lost_registrations() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let root = revoq_tests::external::ExternalAuthority::root("Plant")?;
    let [stolen, old, honest] = [root.leaf("sn-1", 1)?, root.leaf("pump", 2)?, root.leaf("valve", 3)?];
    std::fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    std::fs::write(fleet.directory().join("stolen.der"), &stolen.chain[0])?;
    succeed(fleet, "authority trust plant --certificate plant.pem --registration on-first-use").await?;
    succeed(fleet, "device create pump").await?;
    succeed(fleet, "cluster backup state.backup").await?;
    succeed(fleet, "certificate register pump stolen.der").await?;
    restore_without_log(fleet).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    let connect = |leaf| try_connect(fleet, leaf);
    until("first use continues", RESTORE_TIMEOUT, || connect(&honest)).await?;

    succeed(fleet, "device suspend pump --wait").await?;
    succeed(fleet, "certificate register pump stolen.der").await?;
    succeed(fleet, "device delete pump --yes --wait").await?;
    ensure!(connect(&stolen).await?.is_none() && connect(&old).await?.is_none(), "the device is back");
    succeed(fleet, "authority registration plant on-first-use --label unit=${cn}").await?;
    let removed = succeed(fleet, "authority registration plant required").await?;
    ensure!(removed.err.contains("label unit=${cn}"), "the discarded template is not shown: {removed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_time_reaches_registrations_that_a_restore_lost() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let root = revoq_tests::external::ExternalAuthority::root("Plant")?;
    let [returned, absent] = [root.leaf("pump", 1)?, root.leaf("valve", 2)?];
    let connect = |leaf| try_connect(fleet, leaf);
    std::fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    succeed(fleet, "authority trust plant --certificate plant.pem --registration on-first-use").await?;
    succeed(fleet, "cluster backup state.backup").await?;
    for leaf in [&returned, &absent] {
        until("first use", RESTORE_TIMEOUT, || connect(leaf)).await?;
    }
    let denial = format!(
        "certificate revoke --issued-before {} --yes --wait",
        revoq_credentials::Millis(revoq_tests::wait::now_ms()?)
    );
    restore_without_log(fleet).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    let live = until("the rule registers it again", RESTORE_TIMEOUT, || connect(&returned)).await?;

    succeed(fleet, &denial).await?;
    ensure!(connect(&returned).await?.is_none() && connect(&absent).await?.is_none(), "a device is back");
    live.ended().await.map(drop)
}

/// Join tokens do not survive a restore, so the broker node joins with the secret.
async fn start_format_4() -> Result<ProcessFleet> {
    start_released(FOURTH, FleetConfig { has_static_peers: true, ..FleetConfig::sized(1, 1) }, 1).await
}

/// A recovery that precedes format 5 keeps the first-use rejections of release 0.4.0.
async fn upgrade_to_format_5(fleet: &ProcessFleet) -> Result<()> {
    fleet.upgrade_all().await?;
    fleet.wait_feature("format-5").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_rules_do_not_lift_the_denial_of_a_lost_registration_with_releases() -> Result<()> {
    let fleet = &start_format_4().await?;
    let root = revoq_tests::external::ExternalAuthority::root("Plant")?;
    let line = root.intermediate("Line")?;
    let issue = |(name, serial): (&str, u64)| {
        let mut leaf = line.leaf(name, serial)?;
        leaf.chain.push(line.chain[0].clone());
        anyhow::Ok(leaf)
    };
    let names = ["a", "b", "c", "d", "e", "f", "g"];
    let leaves = names.into_iter().zip(1..).map(issue).collect::<Result<Vec<_>>>()?;
    let (denied, honest) = leaves.split_at(4);
    std::fs::write(fleet.directory().join("plant.pem"), root.pem())?;
    std::fs::write(fleet.directory().join("line.pem"), line.pem())?;
    let trust = |name: &str, file: &str| {
        format!("authority trust {name} --certificate {file} --registration on-first-use")
    };
    succeed(fleet, &(trust("plant", "plant.pem") + " --device-name pump-${cn} --label unit=${cn}")).await?;
    succeed(fleet, "cluster backup state.backup").await?;
    restore_without_log(fleet).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    for command in [
        "authority registration plant on-first-use --label other=${cn}",
        "certificate revoke --label unit=a --yes --wait",
        "certificate revoke --label other=b --yes --wait",
        "device create pump-c",
        "device suspend pump-c --wait",
        "device create pump-d",
        "device delete pump-d --yes --wait",
    ] {
        succeed(fleet, command).await?;
    }

    succeed(fleet, "authority registration plant required").await?;
    upgrade_to_format_5(fleet).await?;
    let changes = [
        vec!["authority registration plant on-first-use".to_owned()],
        vec![trust("line", "line.pem")],
        vec!["authority delete plant --yes".to_owned(), trust("again", "plant.pem")],
    ];
    for (change, honest) in changes.iter().zip(honest) {
        for command in change {
            succeed(fleet, command).await?;
        }
        // This makes the broker node forget its rejections.
        succeed(fleet, "certificate reactivate --label unit=none --wait").await?;
        until("first use continues", RESTORE_TIMEOUT, || try_connect(fleet, honest)).await?;
        for (name, leaf) in names.iter().zip(denied) {
            ensure!(try_connect(fleet, leaf).await?.is_none(), "{name} is accepted after {change:?}");
        }
    }
    Ok(())
}

/// Restores a cluster that lacks the intermediate between the authorities `plant` and `line`, and returns a leaf of `line`.
async fn restore_without_intermediate(fleet: &ProcessFleet) -> Result<revoq_tests::LeafCertificate> {
    let root = revoq_tests::external::ExternalAuthority::root("Plant")?;
    let hall = root.intermediate("Hall")?;
    let line = hall.intermediate("Line")?;
    let mut leaf = line.leaf("pump", 1)?;
    leaf.chain.truncate(1);
    std::fs::write(
        fleet.directory().join("plant.crl"),
        root.crl(1, [(77, rcgen::RevocationReason::CaCompromise)])?,
    )?;
    for (name, ca) in [("plant.pem", &root), ("hall.pem", &hall), ("line.pem", &line)] {
        std::fs::write(fleet.directory().join(name), ca.pem())?;
    }
    succeed(fleet, "cluster backup state.backup").await?;
    restore_without_log(fleet).await?;
    for command in [
        NO_UNKNOWN_BROKERS,
        "authority trust plant --certificate plant.pem --registration on-first-use --device-name old-${cn}",
        "authority trust line --certificate line.pem --registration on-first-use",
    ] {
        succeed(fleet, command).await?;
    }
    Ok(leaf)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_time_follows_a_lost_intermediate_once_it_is_known() -> Result<()> {
    let fleet = &ProcessFleet::start(patient(single_replica_plan())).await?;
    let leaf = restore_without_intermediate(fleet).await?;
    let mut live = until("first use", RESTORE_TIMEOUT, || try_connect(fleet, &leaf)).await?;
    let denial = "certificate revoke --authority plant --issued-before now --accept-unknown-issuers";
    succeed(fleet, denial).await?;
    live.ping().await?;
    succeed(fleet, "authority trust hall --certificate hall.pem").await?;
    succeed(fleet, denial).await?;
    live.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_authority_rejects_lost_certificates_until_it_is_trusted_with_releases() -> Result<()> {
    let fleet = &start_format_4().await?;
    let leaf = restore_without_intermediate(fleet).await?;
    for command in ["authority trust hall --certificate hall.pem", "authority delete plant --wait"] {
        succeed(fleet, command).await?;
    }
    upgrade_to_format_5(fleet).await?;
    ensure!(try_connect(fleet, &leaf).await?.is_none(), "the device is back");
    succeed(fleet, "authority trust again --certificate plant.pem").await?;
    until("first use", RESTORE_TIMEOUT, || try_connect(fleet, &leaf)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_serial_rejects_first_use_until_the_intermediate_is_known_with_releases() -> Result<()> {
    for denial in
        ["crl import plant plant.crl --wait", "certificate revoke --issuer plant.pem --serial 0x4e --wait"]
    {
        let fleet = &start_format_4().await?;
        let leaf = restore_without_intermediate(fleet).await?;
        succeed(fleet, denial).await?;
        upgrade_to_format_5(fleet).await?;
        ensure!(try_connect(fleet, &leaf).await?.is_none(), "the device is accepted after {denial}");
        succeed(fleet, "authority trust hall --certificate hall.pem").await?;
        until("first use", RESTORE_TIMEOUT, || try_connect(fleet, &leaf)).await?;
    }
    Ok(())
}
