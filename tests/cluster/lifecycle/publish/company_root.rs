//! An issuing authority below a root and a policy CA that OpenSSL runs.

use revoq_tests::process::binary;
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet};

use super::*;
use crate::revocation::restore::restore;

const CA: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const COMPLETE: &str = "revoqctl authority complete factory root.pem factory.pem policy.pem";

/// Signs `NAME.csr` as `NAME.pem`.
async fn sign(cluster: &ClusterAccess, issuer: &str, name: &str, days: u32, extensions: &str) -> Result<()> {
    std::fs::write(cluster.directory().join("extensions"), extensions)?;
    let files = format!("-CA {issuer}.pem -CAkey {issuer}.key -in {name}.csr -out {name}.pem");
    succeed(cluster, &format!("openssl x509 -req {files} -days {days} -extfile extensions")).await.map(drop)
}

/// Creates the two CAs, and has the request of the authority `factory` signed.
async fn prepare(cluster: &ClusterAccess) -> Result<()> {
    let root =
        format!("openssl req -x509 {NEW_KEY} -keyout root.key -out root.pem -subj /CN=Root -days 3000");
    succeed(cluster, &root).await?;
    succeed(cluster, &format!("openssl req {NEW_KEY} -keyout policy.key -out policy.csr -subj /CN=Policy"))
        .await?;
    sign(cluster, "root", "policy", 200, CA).await?;
    succeed(cluster, "revoqctl authority request factory --subject CN=Devices,O=Acme,C=DE --out factory.csr")
        .await?;
    sign(cluster, "policy", "factory", 100, CA).await
}

async fn is_accepted(cluster: &ClusterAccess, device: &DeviceWithCertificate) -> Result<bool> {
    Ok(cluster.try_connect(0, device, "probe").await?.is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_issues_renews_and_is_denied_with_its_root() -> Result<()> {
    let lab = start(1).await?;
    prepare(&lab).await?;
    ensure!(succeed(&lab, COMPLETE).await?.contains("CN=Policy"));
    succeed(&lab, "revoqctl certificate issue pump --out pump").await?;
    expect_status(&lab, 0, "pump", None).await?;
    let token = lab.revoqctl_ok(&["api-token", "create", "ci", "--role", "operator"]).await?;
    let url = format!("http://{}/api/v1/certificates", lab.rest(0)?);
    for _ in 0..2 {
        let arguments = ["-sS", "--oauth2-bearer", token.trim(), "-H", "Idempotency-Key: fan", &url];
        let arguments = arguments.into_iter().chain(["--json", r#"{"device": "fan"}"#]);
        let issued = revoq_tests::process::run("curl", arguments).await?.out;
        ensure!(
            issued
                .split("\"chain_pem\"")
                .nth(1)
                .is_some_and(|chain| chain.matches("BEGIN CERT").count() == 4),
            "{issued}"
        );
    }
    let meter = lab.issue("meter").await?;
    let mut client = lab.connect(0, &meter, "meter").await?;

    succeed(&lab, "rm factory.csr").await?;
    succeed(&lab, "revoqctl authority request factory --out factory.csr").await?;
    sign(&lab, "policy", "factory", 50, CA).await?;
    fail(&lab, COMPLETE, "must not end earlier").await?;
    sign(&lab, "policy", "factory", 900, &format!("{CA}\nsubjectKeyIdentifier=01:02")).await?;
    fail(&lab, COMPLETE, "must keep the subject key identifier").await?;
    sign(&lab, "policy", "factory", 900, CA).await?;
    succeed(&lab, COMPLETE).await?;
    succeed(&lab, "revoqctl certificate issue valve --out valve").await?;
    let end = async |file| succeed(&lab, &format!("openssl x509 -noout -enddate -in {file}")).await;
    ensure!(end("valve/cert.pem").await? == end("policy.pem").await?, "a leaf ends with its chain");
    succeed(&lab, "openssl verify -CAfile root.pem -untrusted valve/chain.pem pump/cert.pem").await?;

    succeed(&lab, "revoqctl authority trust company --certificate root.pem").await?;
    client.ping().await?;
    let output = succeed(&lab, "revoqctl authority suspend company --yes --wait").await?;
    ensure!(output.contains("authority default/factory issues below this one"), "{output}");
    client.ended().await?;
    ensure!(!is_accepted(&lab, &meter).await?);
    expect_status(&lab, 0, "pump", Some("certificateHold")).await?;
    fail(&lab, "revoqctl certificate issue late", "suspended by authority default/company").await?;
    succeed(&lab, "revoqctl authority reactivate company --yes --wait").await?;
    expect_status(&lab, 0, "pump", None).await?;

    let client = lab.connect(0, &meter, "meter").await?;
    std::fs::write(lab.directory().join("index"), "")?;
    std::fs::write(lab.directory().join("ca.cnf"), "[policy]\ndatabase=index\ndefault_md=sha256\n")?;
    let ca = "openssl ca -config ca.cnf -name policy -cert policy.pem -keyfile policy.key";
    succeed(&lab, &format!("{ca} -revoke factory.pem -crl_reason keyCompromise")).await?;
    succeed(&lab, &format!("{ca} -gencrl -crldays 1 -out policy.crl")).await?;
    succeed(&lab, "revoqctl crl import policy policy.crl --wait").await?;
    client.ended().await?;
    expect_status(&lab, 0, "pump", Some("cACompromise")).await?;
    sign(&lab, "policy", "factory", 900, CA).await?;
    fail(&lab, COMPLETE, "which is revoked").await?;
    ensure!(!is_accepted(&lab, &meter).await?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_chain_is_rejected_with_its_cause() -> Result<()> {
    let lab = start(1).await?;
    prepare(&lab).await?;
    succeed(&lab, "revoqctl tenant create rival").await?;
    succeed(&lab, "revoqctl --tenant rival administrator issue olga --role administrator --out olga.toml")
        .await?;
    fail(&lab, &format!("{COMPLETE} --context ./olga.toml --tenant default"), "rival").await?;
    for (command, expected) in [
        ("complete factory factory.pem root.pem", "its issuer `CN=Policy` is missing"),
        ("complete factory policy.pem root.pem", "none is for this authority's key"),
        ("complete other factory.pem", "no authority request"),
        ("request factory --subject CN=Other", "already has the subject"),
        ("request other --subject /CN=Other", "write it as in"),
        ("request other --subject CN=Other,DC=acme,DC=com", "only once"),
    ] {
        fail(&lab, &format!("revoqctl authority {command}"), expected).await?;
    }
    for (issuer, name, extensions, expected) in [
        ("policy", "factory", CA.replace("TRUE", "FALSE"), "CA:TRUE"),
        ("policy", "factory", CA.replace("keyCertSign,", ""), "keyCertSign"),
        ("policy", "factory", CA.replace(",cRLSign", ""), "cRLSign"),
        ("policy", "factory", format!("{CA}\nsubjectKeyIdentifier=none"), "key identifier"),
        ("policy", "factory", format!("{CA}\nextendedKeyUsage=serverAuth"), "client authentication"),
        ("root", "policy", CA.replace("TRUE", "TRUE,pathlen:0"), "path length is 0"),
        ("root", "policy", format!("{CA}\nnameConstraints=permitted;URI:.acme.example"), "name constraints"),
        ("root", "factory", CA.to_owned(), "not on the path"),
    ] {
        sign(&lab, issuer, name, 100, &extensions).await?;
        fail(&lab, COMPLETE, expected).await?;
        sign(&lab, issuer, name, 100, CA).await?;
    }
    sign(&lab, "policy", "factory", 100, &format!("{CA}\nnameConstraints=permitted;DNS:acme.example"))
        .await?;
    succeed(&lab, COMPLETE).await?;
    succeed(&lab, "revoqctl certificate issue pump --san DNS:pump.acme.example").await?;
    fail(&lab, "revoqctl certificate issue pump --san DNS:pump.rival.example", "name constraints").await?;

    // Another CA of the company cannot issue for a device.
    succeed(&lab, &format!("openssl req {NEW_KEY} -keyout other.key -out other.csr -subj /CN=pump")).await?;
    sign(&lab, "policy", "other", 1, "subjectAltName=URI:urn:revoq:default:pump").await?;
    std::fs::write(lab.directory().join("cluster.pem"), succeed(&lab, "revoqctl cluster root").await?)?;
    let publish =
        format!("mosquitto_pub -h localhost -p {} --cafile cluster.pem -q 1 -t a -m b", lab.broker(0).port());
    fail(&lab, &format!("{publish} --cert other.pem --key other.key"), "not authorised").await?;

    let csr = succeed(&lab, "revoqctl authority request spare").await?;
    ensure!(succeed(&lab, "revoqctl authority request spare").await? == csr, "a repeat keeps the key");
    ensure!(succeed(&lab, "revoqctl authority requests").await?.contains("CN=spare"));
    succeed(&lab, "revoqctl authority cancel-request spare").await?;
    ensure!(!succeed(&lab, "revoqctl authority requests").await?.contains("CN="));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_restores_the_chain_and_the_crl_continues() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 1)).await?;
    succeed(&fleet, &format!("openssl req -x509 {NEW_KEY} -keyout root.key -out root.pem -subj /CN=Root"))
        .await?;
    succeed(&fleet, "revoqctl authority request plant --out plant.csr").await?;
    sign(&fleet, "root", "plant", 10, CA).await?;
    succeed(&fleet, "revoqctl cluster backup state.backup").await?;
    succeed(&fleet, "revoqctl authority complete plant plant.pem root.pem").await?;
    succeed(&fleet, "revoqctl certificate issue pump --authority plant --out pump").await?;
    succeed(&fleet, "revoqctl device revoke pump --yes").await?;
    succeed(&fleet, "revoqctl authority crl plant --out before.pem").await?;

    let context = restore(&fleet, binary("revoq-control")?).await?;
    let download = format!("revoqctl {context} authority crl plant --out after.pem");
    fail(&fleet, &download, "until the audit log is replayed").await?;
    succeed(&fleet, &format!("revoqctl {context} audit replay audit.json --finish")).await?;
    fleet.wait_ready().await?;
    succeed(&fleet, &download).await?;
    ensure!(crl_number(&fleet, "after.pem").await? > crl_number(&fleet, "before.pem").await?);
    let verify =
        "openssl verify -crl_check -CAfile root.pem -CRLfile after.pem -untrusted plant.pem pump/cert.pem";
    fail(&fleet, verify, "certificate revoked").await
}
