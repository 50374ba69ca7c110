//! The Transit engine of a real Vault.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoq_tests::vault::Vault;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::lifecycle::renew::mqtt::request;

/// Enables Transit with the guide's policy, and creates the key `devices`.
async fn prepare(vault: &Vault, key_type: &str) -> Result<()> {
    vault.call("sys/mounts/transit", json!({"type": "transit"})).await?;
    vault.call("transit/keys/devices", json!({"type": key_type})).await?;
    let policy = example("capabilities")?
        .lines()
        .filter(|line| line.starts_with("path "))
        .collect::<Vec<_>>()
        .join("\n");
    vault.call("sys/policies/acl/revoq", json!({"policy": policy})).await.map(drop)
}

async fn write_token(vault: &Vault, directory: &std::path::Path) -> Result<String> {
    let created = vault.call("auth/token/create", json!({"policies": ["revoq"], "period": "1h"})).await?;
    let token = created["client_token"].as_str().context("a token")?;
    std::fs::write(directory.join("token"), format!("\u{feff}{token}\r\n"))?;
    Ok(token.to_owned())
}

async fn wait_for_renewal(vault: &Vault, token: &str) -> Result<u64> {
    // A renewal that is merely due would come later.
    until("the token is renewed", Duration::from_secs(40), || async {
        Ok(vault.call("auth/token/lookup", json!({"token": token})).await?["last_renewal_time"].as_u64())
    })
    .await
}

async fn start_with_token(
    replicas: usize,
    address: &str,
    directory: TempDir,
) -> Result<InProcessTestCluster> {
    let config =
        format!("[signer]\nvault = '{address}/'\nvault_token_file = {:?}", directory.path().join("token"));
    start_with(directory, replicas, &config).await
}

/// Serves HTTP on loopback. `respond` turns a request's path into a status line, headers and a body.
async fn serve(
    respond: impl Fn(&str) -> (String, String) + Send + Sync + 'static,
) -> Result<(String, AbortOnDropHandle<()>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = format!("http://{}", listener.local_addr()?);
    let task = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            _ = exchange(stream, &respond).await;
        }
    });
    Ok((address, AbortOnDropHandle::new(task)))
}

async fn exchange(stream: TcpStream, respond: &(impl Fn(&str) -> (String, String) + Sync)) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the request is incomplete");
    }
    let length =
        head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
    let (status, body) = respond(head.split(' ').nth(1).context("a path")?);
    let response =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    Ok(stream.write_all(response.as_bytes()).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transit_key_outlasts_rotations_and_new_tokens_with_vault() -> Result<()> {
    let directory = TempDir::new()?;
    let vault = Vault::start(directory.path()).await?;
    prepare(&vault, "ecdsa-p256").await?;
    let token = write_token(&vault, directory.path()).await?;
    let lab = start_with_token(3, &vault.address, directory).await?;
    create_factory(&lab, "devices").await?;
    issue_connect_and_cut(&lab, "pump").await?;
    succeed(&lab, "revoqctl authority create factory --key devices --if-not-exists").await?;
    fail(
        &lab,
        "revoqctl authority create factory --key other --if-not-exists",
        "check the token and its policy",
    )
    .await?;
    fail(
        &lab,
        "revoqctl authority request second --key devices",
        "already given to authority default/factory",
    )
    .await?;
    fail(&lab, "revoqctl authority create second --key ../sys", "is not valid").await?;
    ensure!(succeed(&lab, "revoqctl cluster keys").await?.contains("devices"));
    wait_for_renewal(&vault, &token).await?;

    vault.call("transit/keys/devices/rotate", json!({})).await?;
    succeed(&lab, "revoqctl cluster rotate-key").await?;
    let lab = start_with_token(3, &vault.address, lab.stop().await).await?;
    issue_connect_and_cut(&lab, "valve").await?;

    vault.call("auth/token/revoke", json!({"token": token})).await?;
    expect_warning(&lab, Some("403 Forbidden")).await?;
    fail(&lab, "revoqctl certificate issue fan --timeout 2s", "the signer refused the request").await?;
    expect_status(&lab, 2, "valve", Some("keyCompromise")).await?;
    wait_for_renewal(&vault, &write_token(&vault, lab.directory()).await?).await?;
    expect_warning(&lab, None).await?;
    issue_connect_and_cut(&lab, "fan").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_moves_to_a_transit_key_behind_a_busy_standby_node_with_vault() -> Result<()> {
    let directory = TempDir::new()?;
    let vault = Vault::start(directory.path()).await?;
    prepare(&vault, "ecdsa-p256").await?;
    write_token(&vault, directory.path()).await?;
    // A server in development mode has no standby nodes.
    let active = vault.address.clone();
    let signatures = AtomicUsize::new(0);
    let is_limited = Arc::new(AtomicBool::new(false));
    let limit = is_limited.clone();
    let (standby, _server) = serve(move |path| {
        let status = match path.contains("/sign/").then(|| signatures.fetch_add(1, Ordering::Relaxed)) {
            Some(0) => "429 Too Many Requests\r\nRetry-After: 1".to_owned(),
            Some(1) => "412 Precondition Failed".to_owned(),
            _ if is_limited.load(Ordering::Relaxed) => "429 Too Many Requests\r\nRetry-After: 60".to_owned(),
            _ => format!("307 Temporary Redirect\r\nLocation: {active}{path}"),
        };
        (status, String::new())
    })
    .await?;
    let lab = start_with_token(1, &standby, directory).await?;
    lab.wait_feature("format-7").await?;
    lab.create_authority("devices").await?;
    let old = lab.issue_by("devices", "pump").await?;
    let mut old_session = lab.connect(0, &old, "old").await?;

    let mut steps = example("renewal enable")?.lines().map(|line| line.split(" #").next().unwrap_or(line));
    for step in steps.by_ref().take(2) {
        succeed(&lab, step).await?;
    }
    let (key, csr) = new_csr()?;
    let renewed = leaf(&request(&mut old_session, &csr).await?, &key)?;
    let mut session =
        lab.connect_leaf(0, &renewed, "new").await?.context("the renewed certificate is rejected")?;
    ensure!(lab.revoqctl_json(&["certificate", "issue", "valve"]).await?.to_string().contains("devices-2"));
    limit.store(true, Ordering::Relaxed);
    fail(&lab, "revoqctl certificate issue fan --timeout 2s", "the signer is at its limit").await?;
    ensure!(!lab.status(0).await?.warnings.concat().contains("external key"));
    limit.store(false, Ordering::Relaxed);
    for step in steps {
        succeed(&lab, &format!("{step}{}", if step.contains(" revoke ") { " --yes" } else { "" })).await?;
    }
    session.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_account_signs_below_a_company_root_over_tls_with_vault() -> Result<()> {
    let directory = TempDir::new()?;
    let vault = Vault::start_with_tls(directory.path()).await?;
    prepare(&vault, "ecdsa-p384").await?;
    // Vault has the Kubernetes API server review the token.
    let user = json!({"username": "system:serviceaccount:revoq:revoq-control", "uid": "1"});
    let review = json!({"status": {"authenticated": true, "user": user}}).to_string();
    let (kubernetes, _server) = serve(move |_| ("201 Created".to_owned(), review.clone())).await?;
    vault.call("sys/auth/kubernetes", json!({"type": "kubernetes"})).await?;
    let ca = std::fs::read_to_string(directory.path().join("vault-ca.pem"))?;
    let config =
        json!({"kubernetes_host": kubernetes, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
    vault.call("auth/kubernetes/config", config).await?;
    let role = json!({
        "bound_service_account_names": "revoq-control", "bound_service_account_namespaces": "revoq", "token_policies": "revoq",
    });
    vault.call("auth/kubernetes/role/revoq", role).await?;
    let account = json!({"namespace": "revoq", "serviceaccount": {"name": "revoq-control", "uid": "1"}});
    let parts =
        [json!({"alg": "RS256"}), json!({"iss": "kubernetes", "kubernetes.io": account}), Value::Null];
    std::fs::write(
        directory.path().join("jwt"),
        parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join("."),
    )?;
    let [ca, jwt] = ["vault-ca.pem", "jwt"].map(|file| directory.path().join(file));
    let config = format!(
        "[signer]\nvault = '{}'\nvault_ca = {ca:?}\nvault_role = 'revoq'\nvault_token_file = {jwt:?}",
        vault.address
    );
    let lab = start_with(directory, 1, &config).await?;
    lab.wait_feature("format-7").await?;

    succeed(&lab, "revoqctl authority request mistake --key devices").await?;
    succeed(&lab, "revoqctl authority cancel-request mistake").await?;
    succeed(&lab, "revoqctl authority request factory --key devices --out factory.csr").await?;
    fail(&lab, "revoqctl authority request factory --key other", "already has another key").await?;
    let new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout root.key";
    succeed(&lab, &format!("openssl req -x509 {new_key} -subj /CN=Company -days 30 -out root.pem")).await?;
    let sign =
        "openssl x509 -req -in factory.csr -CA root.pem -CAkey root.key -copy_extensions copy -days 20";
    succeed(&lab, &format!("{sign} -out factory.pem")).await?;
    succeed(&lab, "revoqctl authority complete factory factory.pem root.pem").await?;
    issue_connect_and_cut(&lab, "pump").await?;

    vault.call("sys/leases/revoke-prefix/auth/kubernetes/login", json!({"sync": true})).await?;
    lab.issue_by("factory", "valve").await.context("the replica must log in again")?;
    succeed(&lab, "revoqctl authority request factory").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
