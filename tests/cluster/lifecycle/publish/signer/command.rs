//! Signer commands: the example for PKCS#11, and a script that counts its signatures and can hang.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use revoq_tests::process::system_library;
use revoq_tests::{FleetConfig, ProcessFleet, access};
use tempfile::TempDir;

use super::*;
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, wait_restored};
use crate::lifecycle::renew::mqtt::request;

const SCRIPT: &str = r#"
! env | grep -E '^(REVOQ|AWS)_' >&2 || exit 3
[ "$1" = sign ] || exec openssl pkey -in "$2.key" -pubout
echo >>signatures
[ ! -e hang ] || { sleep 600 & echo $! >>sleepers; wait; }
[ ! -e noise ] || exec cat /dev/zero
exec openssl pkeyutl -sign -inkey "$(cat instead 2>/dev/null || echo "$2").key"
"#;

/// Writes a script that runs in `directory`. A child writes it, or other threads' forks could hold it open.
async fn write_script(directory: &Path, body: &str) -> Result<PathBuf> {
    let [text, script] = ["signer.txt", "signer"].map(|name| directory.join(name));
    fs::write(&text, format!("#!/bin/sh\ncd {directory:?}\n{body}"))?;
    fs::set_permissions(&text, fs::Permissions::from_mode(0o755))?;
    ensure!(Command::new("cp").args([&text, &script]).status().await?.success());
    Ok(script)
}

/// Writes [`SCRIPT`], with the keys `devices` and `other`.
async fn file_signer(directory: &Path) -> Result<PathBuf> {
    for name in ["devices.key", "other.key"] {
        fs::write(
            directory.join(name),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
        )?;
    }
    write_script(directory, SCRIPT).await
}

fn lines(file: &Path) -> Vec<String> {
    fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

async fn start_with_file_signer(replicas: usize) -> Result<InProcessTestCluster> {
    let directory = TempDir::new()?;
    let config = format!("signer.command = {:?}", file_signer(directory.path()).await?);
    let lab = start_with(directory, replicas, &config).await?;
    create_factory(&lab, "devices").await?;
    Ok(lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_for_pkcs11_signs_with_softhsm() -> Result<()> {
    let directory = TempDir::new()?;
    let environment = format!(
        "export SOFTHSM2_CONF=softhsm.conf PKCS11_MODULE={:?} PKCS11_TOKEN=revoq PKCS11_PIN_FILE=pin\n",
        system_library("softhsm/libsofthsm2.so")?
    );
    let create = example("--keypairgen")?.replace("--login", "--login --pin 1234");
    let second =
        create.replace("prime256v1", "secp384r1").replace("devices", "large").replace("--id 01", "--id 02");
    let set_up = format!(
        "{environment}mkdir tokens; echo 'directories.tokendir = tokens' >softhsm.conf; echo 1234 >pin\n\
         softhsm2-util --init-token --free --label revoq --pin 1234 --so-pin 1234\n{create}{second}"
    );
    let done = revoq_tests::process::run_with(
        Command::new("sh").args(["-ec", &set_up]).current_dir(directory.path()),
    )
    .await?;
    ensure!(done.code == 0, "{done:?}");
    let body = format!("{environment}exec {}/../deploy/signer/pkcs11 \"$@\"", env!("CARGO_MANIFEST_DIR"));
    let config = format!("signer.command = {:?}", write_script(directory.path(), &body).await?);
    let lab = start_with(directory, 1, &config).await?;
    create_factory(&lab, "devices").await?;
    issue_connect_and_cut(&lab, "pump").await?;
    for issued in join_all((0..32).map(|_| lab.issue_by("factory", "fan"))).await {
        issued?;
    }
    fail(&lab, "revoqctl authority create second --key missing", "no EC public key with the label missing")
        .await?;
    succeed(&lab, "revoqctl authority create second --key large").await?;
    lab.connect(0, &lab.issue_by("second", "valve").await?, "valve").await?.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_and_repeated_requests_cause_no_signature() -> Result<()> {
    let lab = start_with_file_signer(3).await?;
    let signatures = || lines(&lab.directory().join("signatures")).len();
    let wait_for = |count| {
        until("the leader signs the CRL", TIMEOUT, move || async move {
            Ok((signatures() >= count).then_some(()))
        })
    };
    // The authority, its responder and its CRL.
    wait_for(3).await?;
    succeed(&lab, "revoqctl certificate issue pump --out pump").await?;
    succeed(&lab, "revoqctl renewal enable").await?;
    let mut session = lab.connect(0, &lab.issue_by("factory", "valve").await?, "valve").await?;
    let (key, csr) = new_csr()?;
    let renewed = leaf(&request(&mut session, &csr).await?, &key)?;
    succeed(&lab, "revoqctl authority crl factory").await?;
    let before = signatures();
    ensure!(leaf(&request(&mut session, &csr).await?, &key)?.chain == renewed.chain);
    for replica in [0, 1, 2, 0] {
        expect_status(&lab, replica, "pump", None).await?;
    }
    ensure!(signatures() == before);
    succeed(&lab, "revoqctl device suspend pump").await?;
    wait_for(before + 1).await?;
    for replica in 0..3 {
        expect_status(&lab, replica, "pump", Some("certificateHold")).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_signatures_wait_for_a_signer_that_hangs() -> Result<()> {
    let lab = start_with_file_signer(1).await?;
    let file = |name: &str| lab.directory().join(name);
    succeed(&lab, "revoqctl tenant create acme").await?;
    let pump = lab.issue_by("factory", "pump").await?;
    succeed(&lab, "revoqctl certificate issue valve --out valve").await?;
    expect_status(&lab, 0, "valve", None).await?;

    fs::write(file("hang"), "")?;
    // More than may wait. They share a connection, because as many handshakes would time out on a busy machine.
    let channel = lab.channel(0)?;
    let flood = join_all((0..600).map(|_| access::issue(channel.clone(), "default", "factory", "fan")));
    let meanwhile = async {
        until("the signer hangs", TIMEOUT, || async { Ok(lines(&file("sleepers")).pop()) }).await?;
        expect_status(&lab, 0, "valve", None).await?;
        let session = lab.connect(0, &pump, "pump").await?;
        succeed(&lab, "revoqctl device revoke pump --yes --wait").await?;
        session.ended().await?;
        succeed(&lab, "revoqctl certificate issue meter --tenant acme").await?;
        succeed(&lab, "revoqctl authority crl devices --tenant acme").await
    };
    let (flood, meanwhile) = tokio::join!(flood, meanwhile);
    meanwhile?;
    for issued in flood {
        let error = format!("{:#}", issued.err().context("a certificate was issued without the signer")?);
        ensure!(error.contains("cannot sign"), "{error}");
    }
    expect_warning(&lab, Some("does not respond")).await?;
    fail(&lab, &format!("curl -sSf {}/crl/default/factory.crl", url(&lab, 0)?), "503").await?;
    let ocsp = format!(
        "openssl ocsp -CAfile root.pem -issuer root.pem -cert valve/cert.pem -url {}/ocsp/default/factory",
        url(&lab, 0)?
    );
    ensure!(succeed(&lab, &ocsp).await?.contains("cert.pem: good"));
    let sleeper = Path::new("/proc").join(&lines(&file("sleepers"))[0]).join("cmdline");
    until("the script's child is killed", TIMEOUT, || async { Ok(lines(&sleeper).is_empty().then_some(())) })
        .await?;

    fs::write(file("instead"), "other")?;
    fs::remove_file(file("hang"))?;
    expect_warning(&lab, Some("the signature is not valid")).await?;
    fs::write(file("noise"), "")?;
    expect_warning(&lab, Some("printed more than")).await?;
    fs::remove_file(file("instead"))?;
    fs::remove_file(file("noise"))?;
    expect_warning(&lab, None).await?;
    issue_connect_and_cut(&lab, "fan").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_issues_only_with_the_signer_and_never_in_a_drill() -> Result<()> {
    let directory = TempDir::new()?;
    let script = file_signer(directory.path()).await?.display().to_string();
    let signer = ("REVOQ_CONTROL_SIGNER_COMMAND", script.as_str());
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 1)).await?;
    fleet.wait_feature("format-7").await?;
    fail(&fleet, "revoqctl authority create hsm --key devices", "the replica has no signer").await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.start_replica_with(0, &[signer]).await?;
    fleet.wait_ready().await?;
    succeed(&fleet, "revoqctl authority create hsm --key devices").await?;
    let pump = fleet.issue_by("hsm", "pump").await?;
    succeed(&fleet, "revoqctl administrator issue own --role administrator --tenant default --out own.toml")
        .await?;
    fail(
        &fleet,
        "revoqctl --context own.toml authority create x --key other",
        "only a cluster administrator",
    )
    .await?;
    succeed(&fleet, "revoqctl cluster backup state.backup").await?;
    let backup = fleet.directory().join("state.backup").display().to_string();
    let restore = async |variables: &[(&str, &str)]| {
        destroy_all_replicas(&fleet).await?;
        fleet
            .start_replica_with(0, &[&[("REVOQ_CONTROL_RESTORE", backup.as_str())], variables].concat())
            .await?;
        succeed(&fleet, &format!("revoqctl {} audit replay --finish", wait_restored(&fleet, TIMEOUT).await?))
            .await
    };
    let issue = "revoqctl certificate issue valve --authority hsm --timeout 3s";

    restore(&[]).await?;
    fail(&fleet, issue, "the replica has no signer").await?;
    ensure!(fleet.replica_metric(0, "revoq_control_signer_failing_keys").await? > 0.0);
    let before = lines(&directory.path().join("signatures")).len();
    restore(&[signer, ("REVOQ_CONTROL_DRILL", "true")]).await?;
    fail(&fleet, issue, "is a drill").await?;
    fail(&fleet, "revoqctl authority create x --key other", "is a drill").await?;
    ensure!(lines(&directory.path().join("signatures")).len() == before);
    restore(&[signer]).await?;
    succeed(&fleet, &format!("revoqctl {NO_UNKNOWN_BROKERS}")).await?;
    let valve = fleet.issue_by("hsm", "valve").await?;
    for device in [&pump, &valve] {
        until("the device connects", TIMEOUT, || async {
            Ok(fleet.connect(0, device, &device.name).await.ok())
        })
        .await?;
    }
    Ok(())
}
