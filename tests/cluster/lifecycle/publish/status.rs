//! CRLs and OCSP follow the effective state of certificates.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_tests::{http, until};
use tokio::net::TcpStream;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start_with_devices(replicas: usize, devices: &[&str]) -> Result<InProcessTestCluster> {
    let lab = start(replicas).await?;
    succeed(&lab, "revoqctl authority create factory").await?;
    succeed(&lab, "revoqctl authority root factory --out factory.pem").await?;
    succeed(&lab, "cp factory.pem root.pem").await?;
    for device in devices {
        succeed(&lab, &format!("revoqctl certificate issue {device} --out {device}")).await?;
    }
    Ok(lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openssl_sees_each_change_at_once_on_every_replica() -> Result<()> {
    let mut lab = start_with_devices(3, &["pump", "valve", "meter"]).await?;
    let mut previous = 0;
    for (change, device, reason) in [
        ("certificate suspend --device pump", "pump", Some("certificateHold")),
        ("certificate reactivate --device pump", "pump", None),
        ("device suspend pump", "pump", Some("certificateHold")),
        ("certificate revoke --device pump --reason keyCompromise", "pump", Some("keyCompromise")),
        ("device delete valve", "valve", Some("cessationOfOperation")),
        ("tenant suspend default", "meter", Some("certificateHold")),
        ("tenant reactivate default", "meter", None),
        ("authority revoke factory --reason keyCompromise", "meter", Some("cACompromise")),
    ] {
        succeed(&lab, &format!("revoqctl {change} --yes")).await?;
        let mut numbers = Vec::new();
        for replica in 0..3 {
            expect_status(&lab, replica, device, reason).await.context(change)?;
            numbers.push(crl_number(&lab, "list.crl").await?);
        }
        ensure!(
            numbers == [numbers[0]; 3] && numbers[0] > previous,
            "{change}: {previous}, then {numbers:?}"
        );
        previous = numbers[0];
    }
    succeed(&lab, "revoqctl authority crl factory --out list.pem").await?;
    let list = succeed(&lab, "openssl crl -in list.pem -CAfile root.pem -noout -text").await?;
    for expected in ["verify OK", "Key Compromise", "Cessation Of Operation", "CA Compromise"] {
        ensure!(list.contains(expected), "{expected}: {list}");
    }

    let votes = || async {
        let members = lab.cluster.replica(0)?.status().members;
        Ok((members.iter().filter(|member| member.voter).count() == 3).then_some(()))
    };
    until("every replica votes", TIMEOUT, votes).await?;
    lab.cluster.stop_broker(0).await;
    lab.cluster.stop_replica(1).await;
    lab.cluster.stop_replica(2).await;
    let url = url(&lab, 0)?;
    let ocsp = format!(
        "openssl ocsp -no_nonce -issuer factory.pem -cert pump/cert.pem -url {url}/ocsp/default/factory"
    );
    let crl = format!("curl -sSf {url}/crl/default/factory.crl");
    tokio::try_join!(fail(&lab, &ocsp, "trylater"), fail(&lab, &crl, "503"))?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_urls_in_a_certificate_serve_only_its_authority() -> Result<()> {
    let lab = start_with_devices(1, &["pump"]).await?;
    succeed(&lab, "openssl verify -crl_check -crl_download -CAfile root.pem pump/cert.pem").await?;
    let responder = succeed(&lab, "openssl x509 -in pump/cert.pem -noout -ocsp_uri").await?;
    let responder = responder.trim();
    ensure!(responder == format!("{}/ocsp/default/factory", url(&lab, 0)?), "{responder}");
    fail(&lab, "revoqctl setting set revocation_url localhost:80", "http://").await?;

    // Another tenant's authority has the same subject.
    succeed(&lab, "revoqctl tenant create rival").await?;
    succeed(&lab, "revoqctl --tenant rival authority create factory").await?;
    succeed(&lab, "revoqctl --tenant rival authority root factory --out rival.pem").await?;
    succeed(&lab, "revoqctl --tenant rival certificate issue other --out other").await?;
    for (query, expected) in [
        ("factory.pem -cert other/cert.pem", "cert.pem: unknown"),
        ("rival.pem -cert other/cert.pem", "unauthorized"),
        (&format!("factory.pem{}", " -serial 7".repeat(16)), "7: unknown"),
        (&format!("factory.pem{}", " -serial 7".repeat(17)), "malformedrequest"),
    ] {
        let (_, output) =
            run(&lab, &format!("openssl ocsp -CAfile root.pem -url {responder} -issuer {query}")).await?;
        ensure!(output.contains(expected), "{query}: {output}");
    }
    fail(&lab, &format!("curl -sSf {}/crl/default/missing.crl", url(&lab, 0)?), "404").await?;

    succeed(&lab, "openssl ocsp -issuer factory.pem -cert pump/cert.pem -reqout request.der").await?;
    let request = STANDARD.encode(std::fs::read(lab.directory().join("request.der"))?);
    let escaped = request.replace('/', "%2F").replace('+', "%2B").replace('=', "%3D");
    for (arguments, expected) in [
        (format!("/{request}"), "Cert Status: good"),
        (format!("/{escaped}"), "Cert Status: good"),
        (format!("/{}", &request[..40]), "malformedrequest"),
        (format!(" --data {}", "x".repeat(8 * 1_024 + 1)), "malformedrequest"),
    ] {
        succeed(&lab, &format!("curl -sSf -o response.der {responder}{arguments}")).await?;
        let (_, output) = run(&lab, "openssl ocsp -respin response.der -CAfile root.pem -resp_text").await?;
        ensure!(output.contains(expected), "{arguments}: {output}");
    }

    // Idle connections fill every slot, but only until they time out.
    let replica = lab.cluster.replica(0)?;
    let (listener, metrics) =
        replica.revocation_address().zip(replica.http_address()).context("no listener")?;
    let idle = futures_util::future::try_join_all((0..300).map(|_| TcpStream::connect(listener))).await?;
    expect_status(&lab, 0, "pump", None).await?;
    ensure!(http::metric(metrics, "revoq_control_revocation_requests_total", "invalid").await? > 0.0);
    drop(idle);
    lab.cluster.shutdown().await;
    Ok(())
}
