//! Tests of the console, using curl.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::broker_message::{Message, Renew};
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::control_message::Message as Sent;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::rest::{RestClient, curl, on_loopback, text_response};
use crate::support::{TestCluster, administrator, hello, until};

/// A signed-in browser, simulated with curl and a cookie jar.
struct CurlBrowser {
    address: String,
    jar: tempfile::NamedTempFile,
}

impl CurlBrowser {
    async fn sign_in(replicas: &TestCluster) -> Result<CurlBrowser> {
        CurlBrowser::sign_in_as(replicas.channel(0)?).await
    }

    async fn sign_in_as(administrator: Channel) -> Result<CurlBrowser> {
        let link = AdministratorsClient::new(administrator).sign_in(v1::SignInRequest {}).await?;
        let link = link.into_inner().link;
        let (address, secret) = link.split_once("/sign-in#").context("a link")?;
        let browser = CurlBrowser { address: address.to_owned(), jar: tempfile::NamedTempFile::new()? };
        let (code, page) =
            browser.request("/sign-in", &["--data-urlencode", &format!("link={secret}")]).await?;
        ensure!(code == 303, "{code}: {page}");
        Ok(browser)
    }

    async fn request(&self, path: &str, arguments: &[&str]) -> Result<(u16, String)> {
        let mut command = curl(&format!("{}{path}", self.address));
        if !arguments.iter().any(|argument| argument.starts_with("origin:")) {
            command.args(["-H", &format!("origin: {}", self.address)]);
        }
        command.arg("-b").arg(self.jar.path()).arg("-c").arg(self.jar.path());
        text_response(command.args(arguments)).await
    }
}

/// Starts a fake broker node that reports `sessions` sessions and ignores all queries.
async fn start_fake_broker(replicas: &TestCluster, name: &str, sessions: u64) -> Result<()> {
    let (out, mut inbound) = replicas.watch(0, &replicas.join_broker(name).await?, &hello()).await?;
    let say = |message| v1::BrokerMessage { message: Some(message) };
    let (revision_sender, revision) = watch::channel(0);
    tokio::spawn(async move {
        let mut renewal = tokio::time::interval(Duration::from_millis(500));
        for sequence in 1.. {
            renewal.tick().await;
            let revision = *revision.borrow();
            let renew = Message::Renew(Renew { sequence, revision, sessions, ..Renew::default() });
            if out.send(say(renew)).await.is_err() {
                return;
            }
        }
    });
    tokio::spawn(async move {
        while let Ok(Some(sent)) = inbound.message().await {
            match sent.message {
                Some(Sent::Snapshot(chunk)) => revision_sender.send_replace(chunk.revision),
                Some(Sent::Progress(progress)) => revision_sender.send_replace(progress.revision),
                _ => continue,
            };
        }
    });
    Ok(())
}

/// The fake brokers respond to no session query, so the total can only come from their lease renewals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overview_counts_a_million_sessions_without_listing_them() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    for number in 0..10 {
        start_fake_broker(&replicas, &format!("b{number}"), 100_000).await?;
    }
    let browser = CurlBrowser::sign_in(&replicas).await?;
    until("the sessions are counted", async || {
        Ok(browser.request("/", &[]).await?.1.contains("1,000,000").then_some(()))
    })
    .await?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_host_foreign_origin_and_missing_cookie_are_rejected() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let browser = CurlBrowser::sign_in(&replicas).await?;
    let (code, _) = browser.request("/", &["-H", "host: evil.example"]).await?;
    ensure!(code == 421, "wrong host: {code}");
    let (code, _) =
        browser.request("/sign-out", &["-H", "origin: https://evil.example", "-X", "POST"]).await?;
    ensure!(code == 403, "foreign origin: {code}");
    let stranger = CurlBrowser { address: browser.address.clone(), jar: tempfile::NamedTempFile::new()? };
    let (code, page) = stranger.request("/devices", &[]).await?;
    ensure!(code == 401 && page.contains("revoqctl console"), "{code}: {page}");
    let (code, _) = browser.request("/sign-out", &["-X", "POST"]).await?;
    ensure!(code == 200, "{code}");
    let (code, _) = browser.request("/", &[]).await?;
    ensure!(code == 401, "signed out: {code}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_in_is_valid_on_every_replica_until_the_administrator_is_removed() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    let olga = administrator(&replicas, "olga", v1::Role::Operator, 0).await?;
    let mut browser = CurlBrowser::sign_in_as(replicas.channel_as(0, &olga)?).await?;
    let addresses = (0..3).map(|n| replicas.get(n).web_address().context("no console address"));
    let addresses: Vec<_> = addresses.collect::<Result<_>>()?;
    for address in &addresses {
        browser.address = format!("http://{address}");
        ensure!(browser.request("/devices", &[]).await?.0 == 200, "at {address}");
    }
    let removed = v1::RemoveAdministratorRequest { name: "olga".to_owned() };
    AdministratorsClient::new(replicas.channel(0)?).remove(removed).await?;
    for address in &addresses {
        browser.address = format!("http://{address}");
        until("access is denied", async || {
            Ok((browser.request("/devices", &[]).await?.0 == 401).then_some(()))
        })
        .await?;
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_can_be_found_suspended_reactivated_and_revoked() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let browser = CurlBrowser::sign_in(&replicas).await?;
    let issue = v1::IssueCertificateRequest {
        tenant: "default".to_owned(),
        device: "pump-7".to_owned(),
        ..Default::default()
    };
    let issued = CertificatesClient::new(replicas.channel(0)?).issue(issue).await?.into_inner();
    let certificate = issued.certificate.context("no certificate was issued")?;
    let token = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?.token;
    let authorization = format!("authorization: Bearer {token}");
    let password = ["-H", &authorization, "-H", "content-type: application/json", "-d"];
    let password = [&password[..], &[r#"{"username": "boiler", "device": "pump-7"}"#]].concat();
    ensure!(browser.request("/api/v1/passwords", &password).await?.0 == 201, "a password is set");

    let by_fingerprint = revoq_api::view::hex(&certificate.fingerprint);
    for (sought, what) in [
        (certificate.id.as_str(), "Certificate "),
        (&by_fingerprint, "Certificate "),
        ("boiler", "Username boiler"),
        ("site=north", "Devices with the label site=north"),
    ] {
        let (code, page) = browser.request(&format!("/find?q={sought}"), &[]).await?;
        ensure!(code == 200 && page.contains(what), "{sought}: {page}");
    }
    ensure!(browser.request("/find?q=pump", &[]).await?.0 == 303, "a single match redirects to the device");

    for (transition, state) in [("suspend", "suspended"), ("reactivate", "active"), ("revoke", "revoked")] {
        let address = format!("/change?transition={transition}&kind=device&tenant=default&name=pump-7");
        ensure!(
            browser.request(&address, &[]).await?.1.contains("id=\"effect\""),
            "{transition}: the effect is previewed first"
        );
        let (code, page) = browser.request(&address, &["-d", "comment=as agreed"]).await?;
        ensure!(code == 303, "{transition}: {code} {page}");
        let (_, page) = browser.request("/devices/default/pump-7", &[]).await?;
        ensure!(page.contains(&format!("<dt>State</dt><dd><span class=\"state {}", tone(state))), "{page}");
        ensure!(page.contains(&format!(">{state}</span>")), "{page}");
        let denied = format!("bad\">{state}</span><div class=\"hint\">denied by device default/pump-7");
        for (path, credentials) in
            [("/devices/default/pump-7", 2), ("/credentials", 1), ("/expiring?days=36500", 1)]
        {
            let (_, page) = browser.request(path, &[]).await?;
            ensure!(state == "active" || !page.contains("active</span>"), "{path}: {page}");
            // The list of expiring certificates may omit denied ones.
            let is_listed = state == "suspended" && !path.starts_with("/expiring");
            ensure!(!is_listed || page.matches(&denied).count() == credentials, "{path}: {page}");
        }
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_hold_warns_and_a_repeat_redirects_to_the_fence() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let browser = CurlBrowser::sign_in(&replicas).await?;
    let (code, page) = browser.request("/issue", &["-d", "tenant=default", "-d", "device=pump"]).await?;
    ensure!(code == 200, "{page}");
    let address = "/change?transition=revoke&kind=device&tenant=default&name=pump";
    let (_, page) = browser.request(address, &[]).await?;
    ensure!(page.contains("/change?transition=suspend&amp;kind=device"), "{page}");
    let (code, page) = browser.request(address, &["-d", "reason=certificateHold"]).await?;
    ensure!(code == 400 && page.contains("is permanent"), "{page}");
    let (code, page) = browser.request(address, &["-L", "-d", "comment=again"]).await?;
    ensure!(code == 200 && page.contains("id=\"fence\""), "{code}: {page}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_works_while_the_message_log_has_no_quorum() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, |config| {
        on_loopback(config);
        config.settings.push(("sessions".to_owned(), "replicated".to_owned()));
    })
    .await?;
    crate::messages::wait_for_voters(replicas.get(0), &[1, 2, 3]).await?;
    let browser = CurlBrowser::sign_in(&replicas).await?;
    for device in ["device=one", "device=two"] {
        ensure!(browser.request("/issue", &["-d", "tenant=default", "-d", device]).await?.0 == 200);
    }
    for n in [1, 2] {
        replicas.get(n).messages().context("no message log")?.shutdown().await;
    }
    until("the console shows the outage", async || {
        Ok(browser.request("/nodes", &[]).await?.1.contains("the message log has no leader").then_some(()))
    })
    .await?;
    until("the replica is ready", async || Ok(replicas.get(0).is_ready().then_some(()))).await?;

    // On a busy machine the credentials group can have elections too, so requests are repeated.
    let expect = async |path: &str, arguments: &[&str], code: u16, text: &str| {
        until(path, async || {
            let (found, page) = browser.request(path, arguments).await?;
            ensure!(found == code && page.contains(text), "{found}: {page}");
            Ok(Some(()))
        })
        .await
    };
    let address = "/change?transition=revoke&kind=device&tenant=default&name=one";
    expect(address, &[], 200, "sessions are not counted").await?;
    expect(address, &["-d", "comment=stolen"], 303, "").await?;

    let token = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?.token;
    let authorization = format!("authorization: Bearer {token}");
    expect("/api/v1/status", &["-H", &authorization], 200, r#""safe_to_stop":false"#).await?;
    let body = r#"{"state": "revoked", "selector": {"device": "two"}}"#;
    let arguments = ["-H", &authorization, "-H", "content-type: application/json", "-d", body];
    expect("/api/v1/transitions", &arguments, 200, "").await?;
    replicas.stop().await;
    Ok(())
}

fn tone(state: &str) -> &str {
    if state == "active" { "good" } else { "bad" }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn issuing_from_a_csr_offers_no_key_download() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let browser = CurlBrowser::sign_in(&replicas).await?;
    let request = rcgen::CertificateParams::default()
        .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem()?;
    let request = format!("csr={request}");
    let form = ["-d", "tenant=default", "-d", "device=pump-7", "--data-urlencode", &request];
    let (code, page) = browser.request("/issue", &form).await?;
    ensure!(code == 200 && page.contains("download=\"client.crt\""), "{code}: {page}");
    ensure!(!page.contains("client.key\""), "only the device has the key: {page}");
    replicas.stop().await;
    Ok(())
}
