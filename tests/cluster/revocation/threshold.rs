//! `revocation_threshold` keeps a slip from revoking a fleet, through every interface.

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::{EXPECTED_COUNT, v1};
use revoq_tests::InProcessTestCluster;
use serde_json::json;
use tonic::{Code, Request};

use crate::commands::{Backend, revoqctl};
use crate::isolation::transport::HttpClient;

const KEY: &str = "revocation_threshold";

async fn expect(lab: &InProcessTestCluster, line: &str, code: i32, text: &str) -> Result<()> {
    let done = revoqctl(lab, line).await?;
    ensure!(done.code == code && (done.err.contains(text) || done.out.contains(text)), "{line}: {done:?}");
    Ok(())
}

/// Creates three devices with the label `group=NAME`, each with one certificate.
async fn group(lab: &InProcessTestCluster, name: &str) -> Result<()> {
    for device in (0..3).map(|n| format!("{name}-{n}")) {
        lab.revoqctl_ok(&["device", "create", &device, "--label", &format!("group={name}")]).await?;
        lab.issue(&device).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_revocation_needs_an_administrator_and_its_count() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for name in ["cli", "rest", "grpc", "console", "list"] {
        group(&lab, name).await?;
    }
    expect(&lab, "certificate revoke --label group=cli --expect 2", 4, "is 3, not 2").await?;
    expect(&lab, &format!("setting set {KEY} many"), 2, "whole number").await?;
    lab.set(KEY, "2").await?;
    for line in [
        "certificate revoke --issued-before 2099-01-01",
        "certificate delete --issued-before 2099-01-01",
        "authority revoke factory",
        "authority delete factory",
        "tenant revoke default",
    ] {
        expect(&lab, line, 4, "affects 15 credentials").await?;
        expect(&lab, &format!("{line} --dry-run"), 0, KEY).await?;
        expect(&lab, &format!("{line} --expect 16"), 4, "is 15, not 16").await?;
    }
    expect(&lab, "certificate revoke --label group=cli --expect 3", 0, "3 credentials").await?;
    expect(&lab, "certificate revoke --label group=cli --expect 3", 0, "3 unchanged").await?;
    check_rest(&lab).await?;
    check_grpc(&lab).await?;
    check_console(&lab).await?;
    check_split_list(&lab).await?;
    check_intermediate(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

async fn check_rest(lab: &InProcessTestCluster) -> Result<()> {
    let operator = Backend::with_role(lab, "operator", &[]).await?;
    let administrator = Backend::with_role(lab, "administrator", &["--tenant", "default"]).await?;
    for state in ["suspended", "active"] {
        let all = json!({"selector": {"issued_before": {"time": "2099-01-01T00:00:00Z"}}, "state": state});
        let (status, done) = operator.call("POST", "transitions", all).await?;
        ensure!(status == 200 && done["credentials"] == 12, "{done}");
    }
    for _ in 0..3 {
        lab.issue("many").await?;
    }
    let entries = json!([{"device": "rest-0"}, {"device": "rest-1"}, {"device": "rest-2"}]);
    for (method, route, mut body) in [
        ("POST", "transitions", json!({"selector": {"label": "group=rest"}, "state": "revoked"})),
        ("POST", "revocations", json!({"entries": entries})),
        ("PUT", "devices/many/state", json!({"state": "deleted"})),
    ] {
        let route = format!("{route}?dry_run={}", route == "transitions");
        let is_dry_run = route.ends_with("true");
        for (backend, count, expected) in [
            (&operator, None, if is_dry_run { 200 } else { 403 }),
            (&operator, Some(3), 403),
            (&administrator, None, if is_dry_run { 200 } else { 409 }),
            (&administrator, Some(4), 409),
            (&administrator, Some(3), 200),
        ] {
            body["expected_count"] = count.into();
            let (status, done) = backend.call(method, &route, body.clone()).await?;
            ensure!((status == 409) == (done["code"] == "unexpected_count"), "{done}");
            ensure!(
                status == expected && done.to_string().contains(KEY) == count.is_none(),
                "{route} {body}: {done}"
            );
        }
    }
    lab.issue("single").await?;
    ensure!(operator.call("PUT", "devices/single/state", json!({"state": "revoked"})).await?.0 == 200);
    Ok(())
}

async fn check_grpc(lab: &InProcessTestCluster) -> Result<()> {
    let label = Some(v1::Label { key: "group".into(), value: "grpc".into() });
    let selector = Some(Selector::Label(v1::DeviceLabel { tenant: "default".into(), label }));
    let selector = Some(v1::Selector { selector });
    let transition = v1::Transition::Delete.into();
    let message = v1::TransitionRequest { selector, transition, ..Default::default() };
    for (count, code) in
        [(None, Code::FailedPrecondition), (Some("all"), Code::InvalidArgument), (Some("3"), Code::Ok)]
    {
        let mut request = Request::new(message.clone());
        if let Some(count) = count {
            request.metadata_mut().insert(EXPECTED_COUNT, count.parse()?);
        }
        let result = CredentialsClient::new(lab.channel(0)?).transition(request).await;
        ensure!(result.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok) == code, "{result:?}");
    }
    Ok(())
}

async fn check_console(lab: &InProcessTestCluster) -> Result<()> {
    let browser = HttpClient::signed_in(lab.rest(0)?, lab.revoqctl_ok(&["console"]).await?.trim()).await?;
    let page = "/change?transition=revoke&kind=label&tenant=default&name=group%3Dconsole";
    let preview = browser.send("GET", page, "").await?.to_string();
    ensure!(preview.contains(KEY) && preview.contains("name=\"expected_count\""), "{preview}");
    for (form, status) in
        [("comment=", " 409 "), ("expected_count=2", " 409 "), ("expected_count=3", " 303 ")]
    {
        let done = browser.send("POST", page, form).await?.to_string();
        ensure!(done.lines().next().is_some_and(|line| line.contains(status)), "{form}: {done}");
    }
    Ok(())
}

fn certify(
    name: &str,
    serial: u64,
    issuer: Option<&CertifiedIssuer<'_, KeyPair>>,
) -> Result<CertifiedIssuer<'static, KeyPair>> {
    let mut params = CertificateParams::default();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params.is_ca =
        if name.starts_with("leaf") { IsCa::ExplicitNoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
    Ok(match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer)?,
        None => CertifiedIssuer::self_signed(params, key)?,
    })
}

fn save(lab: &InProcessTestCluster, name: &str, content: &str) -> Result<String> {
    let path = lab.directory().join(name);
    std::fs::write(&path, content)?;
    Ok(path.display().to_string())
}

/// `revoqctl` sends a long list in requests of 1,000 entries, each of which is below the threshold.
async fn check_split_list(lab: &InProcessTestCluster) -> Result<()> {
    let root = save(lab, "supplier.pem", &certify("supplier", 1, None)?.pem())?;
    lab.revoqctl_ok(&["authority", "trust", "supplier", "--certificate", &root]).await?;
    let serials = Vec::from_iter((0x1000..0x1000 + 1_005).map(|serial| format!("0x{serial:x}")));
    let list = save(lab, "list.csv", &format!("serial\n{}\n", serials.join("\n")))?;
    let line = format!("certificate revoke --from {list} --issuer {root}");
    lab.set(KEY, "1002").await?;
    expect(lab, &line, 4, "affects 1005 credentials").await?;
    expect(lab, &format!("{line} --expect 1000"), 4, "is 1005, not 1000").await?;
    expect(lab, &format!("{line} --expect 1005"), 0, "revoke 1005 credentials").await?;
    lab.set(KEY, "2").await.map(drop)
}

/// One serial number can stand for every certificate below an intermediate.
async fn check_intermediate(lab: &InProcessTestCluster) -> Result<()> {
    let root = certify("plant", 1, None)?;
    let line = certify("line", 0xab, Some(&root))?;
    let file = save(lab, "plant.pem", &root.pem())?;
    lab.revoqctl_ok(&["authority", "trust", "plant", "--certificate", &file]).await?;
    for n in 0..3 {
        let name = format!("leaf-{n}");
        lab.register(&name, (certify(&name, 10 + n, Some(&line))?.pem() + &line.pem()).as_bytes()).await?;
    }
    let list = save(lab, "line.csv", "serial\n0xab\n")?;
    for selector in ["--serial 0xab".to_owned(), format!("--from {list}")] {
        expect(lab, &format!("certificate revoke --issuer {file} {selector}"), 4, KEY).await?;
    }
    expect(lab, &format!("certificate revoke --issuer {file} --serial 0xac"), 0, "revision").await?;
    expect(lab, &format!("certificate revoke --issuer {file} --serial 0xab --expect 3"), 0, "revision").await
}
