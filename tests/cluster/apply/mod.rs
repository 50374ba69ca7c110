//! `revoqctl apply` and `revoqctl export`, and the repetition of the commands that they replace.

mod random_files;
mod rights;

use anyhow::{Context, Result, ensure};
use rcgen::{KeyPair, PublicKeyData as _, RevocationReason};
use revoq_credentials::pem;
use revoq_mqtt::Version;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::login;
use revoq_tests::process::{ProcessOutput, run_with};
use revoq_tests::{ClusterAccess, InProcessTestCluster, MqttTestClient};

use crate::outbound_allow::serve;
use crate::revoqctl::{fails, json, run, stdout, succeed};

const GUIDE: &str = include_str!("../../../docs/guides/configuration.md");
const PASSWORD: &str = "correct horse";
/// Valid as the secret of a webhook and as an HMAC key.
const SECRET: &str = "whsec_MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5";
const BACKEND: &str = r#"
[settings]
anonymous = "refuse"
client_certificate = "optional"

[tenants.default.logins.backend]
password = { env = "BACKEND_PASSWORD" }
labels = { service = "yes" }

[tenants.default.policies.services]
labels = ["service"]
text = "allow connect"
"#;

fn write(cluster: &ClusterAccess, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
    Ok(std::fs::write(cluster.directory().join(name), content)?)
}

/// Applies `text`, with a value for each variable that it refers to.
async fn apply(cluster: &ClusterAccess, text: &str, flags: &[&str], password: &str) -> Result<ProcessOutput> {
    write(cluster, "revoq.toml", text)?;
    let mut command = cluster.revoqctl_command(&[&["apply", "revoq.toml"], flags].concat())?;
    for (name, _) in text.split("env = \"").skip(1).filter_map(|rest| rest.split_once('"')) {
        let value = match name.rsplit('_').next() {
            Some("PASSWORD") => password.to_owned(),
            Some("AUTHORIZATION") => "Bearer hunter2".to_owned(),
            Some("KEY") => std::fs::read_to_string(cluster.directory().join("key.pem"))?,
            _ => SECRET.to_owned(),
        };
        command.env(name, value);
    }
    let done = run_with(&mut command).await?;
    let printed = format!("{}{}", done.out, done.err);
    ensure!(
        ![password, SECRET, "hunter2", "PRIVATE KEY"].iter().any(|secret| printed.contains(secret)),
        "{done:?}"
    );
    Ok(done)
}

async fn expect(
    cluster: &ClusterAccess,
    text: &str,
    flags: &[&str],
    code: i32,
    parts: &[&str],
) -> Result<()> {
    let done = apply(cluster, text, flags, PASSWORD).await?;
    let is_printed = |part: &&str| done.out.contains(part) || done.err.contains(part);
    ensure!(done.code == code && parts.iter().all(is_printed), "{flags:?} {parts:?}: {done:?}");
    Ok(())
}

/// The actions of the audit log that the first administrator has requested.
async fn changes(cluster: &ClusterAccess) -> Result<Vec<String>> {
    let entries = json(cluster, "audit list --all").await?;
    let entries = entries["items"].as_array().context("a list")?;
    let actor =
        &entries.iter().find(|entry| entry["action"] == "authority.create").context("an entry")?["actor"];
    Ok(entries
        .iter()
        .filter(|entry| entry["actor"] == *actor)
        .map(|entry| entry["action"].to_string())
        .collect())
}

async fn connect(cluster: &ClusterAccess, password: &str) -> Result<Option<MqttTestClient>> {
    let connect = login(Version::V5, "backend", Some(password))?;
    Ok(MqttTestClient::connect_with(cluster.broker(0), cluster.tls(None)?, connect).await?.ok())
}

/// Commands that create every kind of object. Those that start with `*` accept `--if-not-exists`.
const COMMANDS: &str = "\
setting set outbound_allow 127.0.0.1
setting set revocation_threshold 500
setting set ticket_rotation 90m
*tenant create acme
@setting set message_access allow
@setting set quota_sessions 10000000
@setting set ignore_username_query on
@policy apply own-topics
*@device create pump.7
@policy attach services --device pump.7
@topic-map set azure
*@authority trust factory --certificate ca.pem --registration on-approval --device-name ${serial} --label site=${dn.L}
@crl follow factory URL/crl --interval 1h --lockout-after 2d
@crl discovery on
*@jwt trust sso --issuer https://sso --audience mqtt --jwks-url URL/jwks --authorization-file header --create-devices
*@jwt trust own --issuer own --audience a --audience b --key public.pem --secret-file secret --device-format integer
*@device create backend --label service=yes --label team=a
@password set back@end --device backend --client-id one --password-file secret
@password set kiosk --device kiosk --password-file secret
*@webhook create hook --filter devices/# --url URL/hook --secret-file secret --authorization-file header --batch-size 7
*@bridge create old --url mqtts://PEER --in a/# --out b/# --username u --password-file secret --certificate leaf.pem \
--key key.pem --ca ca.pem --protocol 3.1.1 --rate 5 --retain false --offline-queue qos1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_of_every_kind_of_object_recreates_them_in_an_empty_cluster() -> Result<()> {
    let (one, other) =
        tokio::try_join!(InProcessTestCluster::start(1, 0), InProcessTestCluster::start(1, 0))?;
    let ca = ExternalAuthority::root("Factory")?;
    let leaf = ca.leaf("bridge", 1)?;
    let url = serve(ca.crl(1, [(9, RevocationReason::KeyCompromise)])?).await?;
    for lab in [&one, &other] {
        lab.wait_feature("format-6").await?;
        lab.set("sessions", "replicated").await?;
        write(lab, "key.pem", pem::encode(pem::PRIVATE_KEY, leaf.key.secret_der()))?;
    }
    write(&one, "leaf.pem", pem::encode(pem::CERTIFICATE, &leaf.chain[0]))?;
    write(
        &one,
        "public.pem",
        pem::encode(
            "PUBLIC KEY",
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.subject_public_key_info(),
        ),
    )?;
    for (name, content) in [("ca.pem", ca.pem().as_str()), ("secret", SECRET), ("header", "Bearer hunter2")] {
        write(&one, name, content)?;
    }
    let peer = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    for line in COMMANDS.replace("URL", &url).replace("PEER", &peer.local_addr()?.to_string()).lines() {
        let command = line.trim_start_matches(['*', '@']).to_owned();
        let command = if line[..2].contains('@') { command + " --tenant acme" } else { command };
        succeed(&one, &command).await?;
        if line.starts_with('*') {
            let again = succeed(&one, &format!("{command} --if-not-exists")).await?;
            ensure!(again.err.contains("nothing was changed"), "{command}: {again:?}");
        }
    }
    for line in
        ["tenant create acme", "authority trust factory --certificate ca.pem --tenant acme --if-not-exists"]
    {
        ensure!(run(&one, line).await?.code == 4, "{line}");
    }
    let exported = stdout(&one, "export").await?;
    let parts = "ticket_rotation revocation_threshold message_access quota_sessions ignore_username_query own-topics \
                 pump.7 $iothub/# on-approval ${serial} lockout_after crl_discovery create_devices P-256 \
                 ACME_OWN_SECRETS back@end team client_id batch_size ACME_HOOK_AUTHORIZATION ACME_OLD_KEY qos1";
    ensure!(
        parts.split(' ').all(|part| exported.contains(part)) && !exported.contains("kiosk"),
        "{exported}"
    );
    let unchanged = apply(&one, &exported, &["--fail-on-drift", "--prune"], SECRET).await?;
    ensure!(unchanged.code == 0, "{unchanged:?}");

    let before = changes(&other).await?;
    expect(&other, &exported, &["--fail-on-drift"], 10, &["+ webhook acme/hook", "    + batch_size = 7"])
        .await?;
    let invalid = exported.replace("batch_size = 7", "batch_size = 0");
    let line = invalid.lines().position(|line| line == "batch_size = 0").context("a line")? + 1;
    expect(&other, &invalid, &[], 2, &[&format!("revoq.toml: line {line}: webhook acme/hook")]).await?;
    ensure!(changes(&other).await? == before);

    // The CRL cannot be downloaded, which shows only after `outbound_allow` has changed.
    expect(
        &other,
        &exported.replace("/crl\"", "/jwks\""),
        &[],
        1,
        &["CRL source acme/factory", "safe to repeat"],
    )
    .await?;
    ensure!(!stdout(&other, "export").await?.contains("on-approval"), "the rule precedes its CRL");
    expect(&other, &exported, &[], 0, &["+ bridge acme/old"]).await?;
    let copy = stdout(&other, "export").await?;
    ensure!(copy == exported, "{copy}\n{exported}");
    let before = changes(&other).await?;
    expect(&other, &exported, &["--prune"], 0, &["No changes."]).await?;
    ensure!(changes(&other).await? == before);
    prunes_every_kind_of_object(&other).await?;
    tokio::join!(one.cluster.shutdown(), other.cluster.shutdown());
    Ok(())
}

async fn prunes_every_kind_of_object(lab: &InProcessTestCluster) -> Result<()> {
    expect(lab, "[settings]", &["--prune", "--dry-run"], 0, &["this cuts off webhooks: acme/hook"]).await?;
    let kept = [
        "- authority acme/factory",
        "! CRL source acme/factory",
        "- webhook acme/hook",
        "- JWT issuer acme/own",
    ];
    let rest = "[tenants.acme.policies.services]\nall = true\ntext = 'allow connect'";
    expect(lab, rest, &["--prune"], 0, &kept).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_named_change_cuts_a_backend_and_no_denial_is_lifted() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    expect(&lab, BACKEND, &[], 0, &["+ login default/backend"]).await?;
    let mut backend = connect(&lab, PASSWORD).await?.context("rejected")?;
    expect(&lab, BACKEND, &[], 0, &["No changes."]).await?;
    write(&lab, "password", PASSWORD)?;
    succeed(&lab, "password set backend --device backend --password-file password --wait").await?;
    write(&lab, "list", format!("backend:{PASSWORD}"))?;
    succeed(&lab, "password import list --replace").await?;
    // The label and the attachment change together.
    let renamed = BACKEND.replace("service = ", "role = ").replace("\"service\"", "\"role\"");
    expect(&lab, &renamed, &["--prune"], 0, &["~ policy default/services"]).await?;
    let without = "[tenants.default.policies.services]\ntext = 'allow connect'";
    expect(&lab, without, &["--prune"], 2, &["no policy in force"]).await?;
    let locked = renamed.replace("allow connect", "deny connect");
    expect(&lab, &locked, &["--dry-run"], 0, &["This cuts 1 session", "    + deny connect"]).await?;
    let other = "[tenants.default.policies.services]\nlabels = 'role'\ntext = 'allow connect'";
    expect(&lab, other, &[], 0, &["kept without --prune", "login default/backend", "No changes."]).await?;
    expect(&lab, other, &["--prune", "--dry-run"], 0, &["- login default/backend", "This cuts 1 session"])
        .await?;
    backend.ping().await?;

    let rotated = apply(&lab, &renamed, &[], "battery staple").await?;
    ensure!(rotated.code == 0 && rotated.out.contains("This cuts 1 session"), "{rotated:?}");
    backend.ended().await?;
    ensure!(connect(&lab, "battery staple").await?.is_some());

    succeed(&lab, "password suspend backend").await?;
    expect(&lab, &renamed, &[], 0, &["~ password", "suspended, and stays so"]).await?;
    expect(&lab, other, &["--prune"], 0, &["! login default/backend"]).await?;
    ensure!(!stdout(&lab, "export").await?.contains("logins"));
    ensure!(connect(&lab, PASSWORD).await?.is_none());
    succeed(&lab, "password revoke backend").await?;
    fails(&lab, "password set backend --device backend --password-file password", "revoked").await?;
    succeed(&lab, "device delete backend").await?;
    expect(&lab, &renamed, &[], 0, &["device backend was deleted"]).await?;
    ensure!(connect(&lab, PASSWORD).await?.is_none());
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removals_of_one_run_count_together_toward_the_threshold() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    lab.wait_feature("format-6").await?;
    lab.set("revocation_threshold", "2").await?;
    let logins = ["a", "b", "c"]
        .map(|name| format!("[tenants.default.logins.{name}]\npassword = {{ env = \"PASSWORD\" }}\n"));
    expect(&lab, &logins.concat(), &[], 0, &["+ login default/c"]).await?;
    let before = changes(&lab).await?;
    expect(&lab, "[tenants.default]", &["--prune"], 2, &["revocation_threshold of 2"]).await?;
    ensure!(changes(&lab).await? == before);
    expect(&lab, &logins[0], &["--prune"], 0, &["- login default/b", "- login default/c"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_of_the_guide_applies() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let ca = ExternalAuthority::root("Factory")?;
    let url = serve(ca.crl(1, [])?).await?;
    let example =
        GUIDE.split("```toml\n").nth(1).and_then(|rest| rest.split_once("```")).context("an example")?.0;
    let example = example.replace("http://10.1.0.5", &url).replace("10.1.0.0/16", "127.0.0.1");
    write(&lab, "factory-ca.pem", ca.pem())?;
    std::fs::create_dir(lab.directory().join("secrets"))?;
    write(&lab, "secrets/webhook", SECRET)?;
    lab.set("sessions", "replicated").await?;
    expect(&lab, &example, &[], 0, &["+ tenant acme"]).await?;
    expect(&lab, &example, &["--fail-on-drift"], 0, &["No changes."]).await?;
    succeed(&lab, "policy attach services --all --tenant acme").await?;
    expect(&lab, &example, &["--fail-on-drift"], 10, &["~ policy acme/services"]).await?;
    expect(&lab, &example, &[], 0, &["policy acme/services: it stays attached"]).await?;
    for label in 0..21 {
        succeed(&lab, &format!("policy attach services --label site-{label} --tenant acme")).await?;
    }
    expect(&lab, &example, &[], 0, &["it stays attached to 2 more"]).await?;
    let open = example.replace("[settings]", "[settings]\nanonymous = 'allow'");
    expect(&lab, &open, &["--prune", "--dry-run"], 0, &["clients without credentials are accepted"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
