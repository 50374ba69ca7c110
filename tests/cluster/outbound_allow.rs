//! `setting add` and `setting remove`, and the warnings of a change that narrows `outbound_allow`.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;
use rcgen::{KeyPair, PublicKeyData as _};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, ProcessFleet};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::lifecycle::crls::write;
use crate::rest_client::RestClient;
use crate::revoqctl::{self, fails, stdout, succeed};

async fn list(cluster: &ClusterAccess) -> Result<String> {
    let setting = revoqctl::json(cluster, "setting get outbound_allow").await?;
    Ok(setting["value"].as_str().context("a value")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_are_added_and_removed_in_any_spelling() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    for (line, expected) in [
        ("add outbound_allow 127.0.0.1", "127.0.0.1/32"),
        ("add outbound_allow 127.1.0.0/16,0::1 127.0.0.1/32 ::1", "127.0.0.1/32,127.1.0.0/16,::1/128"),
        ("remove outbound_allow ::ffff:127.0.0.1 0:0::1/128", "127.1.0.0/16"),
    ] {
        let done = succeed(&lab, &format!("setting {line}")).await?;
        ensure!(done.out.contains(expected) && !done.err.contains("restore"), "{line}: {done:?}");
        ensure!(list(&lab).await? == expected, "{line}");
    }
    for (line, cause) in [
        ("remove outbound_allow 127.1.0.0/16 127.1.2.3", "which is 127.1.0.0/16"),
        ("add outbound_allow 127.0.0.9 localhost", "not an IP address"),
        ("add outbound_allow none", "give an IP address"),
        ("add lease 5s", "outbound_allow"),
    ] {
        fails(&lab, &format!("setting {line}"), cause).await?;
        ensure!(list(&lab).await? == "127.1.0.0/16", "{line}");
    }
    succeed(&lab, "setting remove outbound_allow 127.1.0.0/16").await?;
    ensure!(list(&lab).await? == "none");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_are_all_kept() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let old = |n: u8| format!("127.0.1.{n}/32");
    let new = |n: u8| format!("127.0.2.{n}/32");
    lab.set("outbound_allow", &(1..=6).map(old).collect::<Vec<_>>().join(",")).await?;
    let lines = (1..=6).flat_map(|n| {
        [
            format!("setting add outbound_allow {}", new(n)),
            format!("setting remove outbound_allow {}", old(n)),
        ]
    });
    let lines: Vec<_> = lines.collect();
    try_join_all(lines.iter().map(|line| succeed(&lab, line))).await?;
    let entries: BTreeSet<_> = list(&lab).await?.split(',').map(str::to_owned).collect();
    ensure!(entries == (1..=6).map(new).collect(), "{entries:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// Serves a discovery document, a JWKS and a CRL, and returns the server's URL.
pub(crate) async fn serve(crl: Vec<u8>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let [x, y] = [1..33, 33..65].map(|range| URL_SAFE_NO_PAD.encode(&key.der_bytes()[range]));
    let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "alg": "ES256", "kid": "a", "x": x, "y": y}]});
    let discovery = json!({
        "issuer": url,
        "authorization_endpoint": format!("{url}/authorize"),
        "token_endpoint": format!("{url}/token"),
        "jwks_uri": format!("{url}/jwks"),
    });
    let files =
        [("/jwks", keys.to_string().into()), ("/.well-known", discovery.to_string().into()), ("/crl", crl)];
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream, files.clone()));
        }
    });
    Ok(url)
}

async fn respond(mut stream: TcpStream, files: [(&str, Vec<u8>); 3]) -> Result<()> {
    let mut lines = BufReader::new(&mut stream).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let (_, body) = files.iter().find(|(path, _)| request.contains(path)).context("an unknown path")?;
    let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    Ok(stream.write_all(&[head.as_bytes(), body].concat()).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_names_what_it_cuts_off() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    let url = serve(root.crl(1, [])?).await?;
    let peer = TcpListener::bind("127.0.0.2:0").await?;
    write(&lab, "plant.pem", root.pem())?;
    write(&lab, "secret", "a client secret")?;
    lab.set("sessions", "replicated").await?;
    lab.set("message_access", "allow").await?;
    let webhook = format!("webhook create hook --filter data/# --url {url}/hidden");
    fails(&lab, &webhook, "revoqctl setting add outbound_allow").await?;
    for line in [
        "setting add outbound_allow 127.0.0.1 127.0.0.2 127.0.0.3",
        "authority trust plant --certificate plant.pem",
        &format!("crl follow plant {url}/crl"),
        &format!("jwt trust idp --issuer {url} --audience mqtt --jwks-url {url}/jwks"),
        &format!(
            "sso configure --issuer {url} --client-id c --client-secret-file secret --console-url {url}"
        ),
        &format!("bridge create site --url mqtt://{} --out data/#", peer.local_addr()?),
        &webhook,
    ] {
        succeed(&lab, line).await?;
    }
    let http = [
        "single sign-on: http",
        "webhooks: default/hook",
        "JWT issuers: default/idp",
        "CRL sources: default/plant",
    ];
    let bridge = ["bridges: default/site (127.0.0.2)"];
    let all = [&http[..], &["bridges: default/site"]].concat();
    for (line, expected) in [
        ("remove outbound_allow 127.0.0.3", &[][..]),
        ("set outbound_allow 127.0.0.0/24", &[]),
        ("set outbound_allow 127.0.0.2", &http),
        ("remove outbound_allow 127.0.0.2", &bridge),
        ("set outbound_allow --default", &all),
    ] {
        let foreseen = succeed(&lab, &format!("setting {line} --dry-run")).await?.err;
        ensure!(
            list(&lab).await?.split(',').count() == 3 && !foreseen.contains("restore"),
            "{line}: {foreseen}"
        );
        let warnings = succeed(&lab, &format!("setting {line}")).await?.err;
        let cut: Vec<_> = warnings.lines().filter(|warning| warning.contains("this cuts off")).collect();
        ensure!(
            foreseen.lines().filter(|line| line.contains("cuts off")).eq(cut.clone()),
            "{line}: {foreseen}"
        );
        let is_named = |name: &&str| cut.iter().any(|warning| warning.contains(*name));
        ensure!(cut.len() == expected.len() && expected.iter().all(is_named), "{line}: {warnings}");
        ensure!(!warnings.contains("hidden"), "the path of a webhook is a secret: {warnings}");
        match warnings
            .split_once("to restore their access, run `revoqctl ")
            .and_then(|(_, rest)| rest.split_once('`'))
        {
            Some((undo, _)) => {
                succeed(&lab, undo).await?;
                ensure!(list(&lab).await?.split(',').count() == 3, "{line}: {undo}");
            }
            None => ensure!(expected.is_empty(), "{line}: {warnings}"),
        }
        lab.set("outbound_allow", "127.0.0.1,127.0.0.2,127.0.0.3").await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_over_rest_names_what_it_would_cut_off() -> Result<()> {
    let settings = vec![("message_access", "allow"), ("outbound_allow", "127.0.0.1")];
    let mut config = FleetConfig { settings, ..FleetConfig::sized(1, 1) };
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let fleet = ProcessFleet::start(config).await?;
    let url = serve(Vec::new()).await?;
    succeed(&fleet, &format!("webhook create hook --filter data/# --url {url}")).await?;
    let token = stdout(&fleet, "api-token create ci --role auditor").await?;
    let client = RestClient::new(&fleet, &stdout(&fleet, "console").await?, &token)?;
    let preview = client.call("DELETE", "settings/outbound_allow?dry_run=true").await?;
    ensure!(preview["warnings"].to_string().contains("webhooks: default/hook"), "{preview}");
    ensure!(list(&fleet).await? == "127.0.0.1/32");
    Ok(())
}
