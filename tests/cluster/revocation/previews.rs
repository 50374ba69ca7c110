//! A preview reports what the change does, and fails where the change fails.

use anyhow::{Result, ensure};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use rcgen::RevocationReason::KeyCompromise;
use revoq_api::AdminAction;
use revoq_mqtt::{Connect, Version};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{InProcessTestCluster, packets};
use serde_json::{Value, json as object};

use super::*;
use crate::isolation::transport::HttpClient;
use crate::lifecycle::crls::server::FileServer;
use crate::lifecycle::crls::write as write_file;
use crate::revoqctl::{json, stdout};
use crate::wills::jwts::{SECRET, jwt};

/// Commands for each operation, in the tenant of a [`Scene`]. Those that need a damaged cluster fail both ways.
fn commands(action: AdminAction) -> &'static [&'static str] {
    use AdminAction::*;
    match action {
        Transition => &[
            "certificate revoke --label site=1",
            "certificate suspend --authority maker --issued-before now",
            "authority revoke maker",
            "device delete d0",
            "device reactivate missing",
        ],
        ChangeSuspensions => &["device suspend --label site=0", "device reactivate --undo 1"],
        BulkRevoke => &["certificate revoke --device d0 --reason key-compromise"],
        ImportCertificates => &["certificate import new.pem --device-name ${cn}"],
        ImportCrl => &["crl import other list.crl", "crl import other maker.pem"],
        ConfigureCrlSource => &["crl follow other URL"],
        RefreshCrlSource => &["crl refresh list"],
        ConfigureJwtIssuer => &["jwt set idp --audience other --wait"],
        RefreshJwtIssuer => &["jwt refresh idp"],
        TransitionJwtIssuer => &["jwt suspend idp"],
        RemoveJwtKey => &["jwt remove-key idp --key=KEY"],
        RevokeJwt => &["jwt revoke idp --jti first"],
        ApplyPolicy | RehearsePolicy => {
            &["policy apply near near.policy --all --wait", "policy apply near near.policy --label site=0"]
        }
        AttachPolicy => &["policy detach allow-all --all --wait"],
        DeletePolicy => &["policy delete allow-all --wait", "policy delete missing"],
        SetTopicMap => &["topic-map set news/# devices/${device}/# --yes"],
        DeleteTopicMap => &["topic-map delete mine/# --yes"],
        PurgeSession => &["session purge away", "session purge missing"],
        DeleteRetained => &["retained delete state/#", "retained delete --device d0"],
        SetSetting | RehearseSetting => {
            &["setting set quota_queue_bytes many", "setting set client_certificate required --wait"]
        }
        ApplyConfiguration => &["apply map.toml --yes"],
        AcceptClock => &["cluster accept-clock"],
        RecoverMessages => &["cluster recover-messages --yes"],
        OpenCluster => &["cluster open --yes"],
        // `revoqctl` previews it only for its prompt. See `chaos::dead_nodes`.
        DeclareNodeDead => &[],
        Rebalance => &["node rebalance"],
        PruneAudit => &["audit prune --older-than 3650d pruned"],
        _ => panic!("{action} has a dry run, but no command"),
    }
}

/// A tenant with a random number of connected clients, queued and retained messages, and entries in a CRL.
struct Scene {
    clients: Vec<MqttTestClient>,
    server: FileServer,
    key: String,
}

impl Scene {
    async fn create(lab: &ClusterAccess, tenant: &str, random: &mut ChaCha8Rng) -> Result<Scene> {
        let within = async |line: &str| json(lab, &format!("{line} --tenant {tenant}")).await;
        lab.create_open_tenant(tenant).await?;
        let maker = ExternalAuthority::root(tenant)?;
        trust(
            lab,
            "maker",
            &maker,
            &format!(" --registration on-first-use --label site=${{dn.L}} --tenant {tenant}"),
        )
        .await?;
        let server = FileServer::start(&maker.crl(1, [])?).await?;
        within(&format!("crl follow list {}", server.url)).await?;
        within("topic-map set mine/# own/${device}/#").await?;
        within(&format!(
            "jwt trust idp --issuer {tenant} --audience mqtt --secret-file hmac --create-devices --wait"
        ))
        .await?;
        let key =
            within("jwt show idp").await?["keys"][0]["thumbprint"].as_str().context("no key")?.to_owned();
        let count = random.random_range(2..6);
        let mut clients = Vec::new();
        for n in 0..count {
            let leaf = maker.leaf_with(&format!("d{n}"), |params| {
                params.serial_number = Some((n + 1).into());
                params.distinguished_name.push(rcgen::DnType::LocalityName, (n % 2).to_string());
            })?;
            if n == 0 {
                lab.connect_retrying(0, &leaf, packets::persistent("away", 600)?, TIMEOUT)
                    .await?
                    .subscribe("news/#")
                    .await?;
            }
            let mut client = session(lab, &leaf).await?;
            if random.random_bool(0.5) {
                client.subscribe("mine/a").await?;
            }
            client.publish_acknowledged("news/a", "1").await?;
            crate::backup::retain(&mut client, &format!("state/{n}"), "1").await?;
            clients.push(client);
        }
        for id in ["first", "second"] {
            let login = Connect {
                client_id: id.parse()?,
                password: Some(jwt(tenant, id, id, 3_600)?.into()),
                ..revoq_tests::mqtt::login(Version::V5, &format!("{tenant}/{id}"), None)?
            };
            let client = MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, login).await?;
            clients.push(client.map_err(|rejection| anyhow::anyhow!("{rejection:?}"))?);
        }
        let crl = maker.crl(2, (1..=random.random_range(1..=count)).map(|serial| (serial, KeyCompromise)))?;
        server.publish(&crl);
        write_file(lab, "list.crl", crl)?;
        write(lab, "new", &[&maker.leaf("new", 100)?.chain[0]])?;
        write_file(
            lab,
            "map.toml",
            format!("[tenants.{tenant}.topic_maps]\n\"mine/#\" = \"other/${{device}}/#\"\n"),
        )?;
        let is_away = async || Ok((lab.sessions().await?.sessions.len() == clients.len()).then_some(()));
        revoq_tests::until("only these clients are connected", TIMEOUT, &is_away).await?;
        Ok(Scene { clients, server, key })
    }

    /// Returns the number of clients that have lost their connection since the last call.
    async fn count_cut(&mut self) -> u64 {
        let mut cut = 0;
        for mut client in std::mem::take(&mut self.clients) {
            match client.ping().await {
                Ok(()) => self.clients.push(client),
                Err(_) => cut += 1,
            }
        }
        cut
    }
}

fn sum(list: &Value, field: &str) -> Option<u64> {
    Some(list.as_array()?.iter().filter_map(|item| item[field].as_u64()).sum())
}

async fn compare(lab: &ClusterAccess, tenant: &str, line: &str, random: &mut ChaCha8Rng) -> Result<()> {
    let mut scene = Scene::create(lab, tenant, random).await?;
    let is_of_cluster =
        ["cluster", "node", "audit", "setting set client"].iter().any(|start| line.starts_with(start));
    let scope = if is_of_cluster { String::new() } else { format!(" --tenant {tenant}") };
    let line = format!("{line}{scope} -o json").replace("URL", &scene.server.url).replace("KEY", &scene.key);
    let dry = run(lab, &format!("{} --dry-run", line.replace(" --wait", "").replace(" --yes", ""))).await?;
    ensure!(scene.count_cut().await == 0, "the preview has cut a client");
    let real = run(lab, &line).await?;
    lab.fence(0, lab.status(0).await?.revision).await?;
    let cut = scene.count_cut().await;
    ensure!(dry.code == real.code && (dry.code != 2 || !dry.err.contains("Usage:")), "{dry:?} {real:?}");
    if real.code != 0 {
        return if cut == 0 { Ok(()) } else { Err(anyhow::anyhow!("a failed change has cut a client")) };
    }
    let [preview, change]: [Value; 2] = [serde_json::from_str(&dry.out)?, serde_json::from_str(&real.out)?];
    for (field, value) in preview.as_object().into_iter().flatten() {
        let is_count = value.is_u64() && change[field].is_u64() && field != "revision";
        ensure!(!is_count || *value == change[field], "{field}: {preview} {change}");
    }
    let live = ["live_sessions", "sessions_cut", "total", "sessions", "sessions_total"]
        .iter()
        .find_map(|field| preview[field].as_u64());
    let live = live.or(sum(&preview["sessions"], "sessions"));
    // A fence does not count the cuts of a topic map, or those that need a lookup of labels. Those commands show none.
    let fenced = sum(&change["fence"]["nodes"], "sessions_cut");
    ensure!(
        live.unwrap_or(0) == cut && fenced.is_none_or(|fenced| fenced == cut),
        "{cut} were cut: {preview} {change}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_preview_matches_its_change() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (key, value) in
        [("sessions", "replicated"), ("outbound_allow", "127.0.0.1"), ("message_access", "allow")]
    {
        lab.set(key, value).await?;
    }
    write_file(&lab, "hmac", SECRET)?;
    write_file(&lab, "near.policy", "allow connect\nlimit addresses 10.0.0.0/8\n")?;
    let previewed = AdminAction::ALL.iter().filter(|action| action.has_dry_run());
    let lines: std::collections::BTreeSet<_> = previewed.flat_map(|action| commands(*action)).collect();
    let mut failures = Vec::new();
    for (number, line) in lines.iter().cycle().take(lines.len() * if is_long() { 5 } else { 1 }).enumerate() {
        lab.set("client_certificate", "optional").await?;
        let result =
            compare(&lab, &format!("t{number}"), line, &mut ChaCha8Rng::seed_from_u64(number as u64)).await;
        failures.extend(result.err().map(|error| format!("{line}: {error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previews_name_what_limits_and_quotas_take() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("sessions", "replicated").await?;
    let pump = lab.issue("pump").await?;
    lab.connect_retrying(0, &pump.leaf, packets::persistent("away", 600)?, TIMEOUT)
        .await?
        .subscribe("news/#")
        .await?;
    let mut client = lab.connect(0, &pump, "present").await?;
    client.subscribe("alarms/#").await?;
    for _ in 0..10 {
        client.publish_acknowledged("news/a", &"x".repeat(200_000)).await?;
    }
    let quota = succeed(&lab, "setting set quota_queue_bytes 1MiB --dry-run").await?;
    ensure!(quota.err.contains("of the 10 queued messages") && quota.err.contains("`news/#`"), "{quota:?}");

    write_file(&lab, "deaf.policy", "allow connect\nallow subscribe news/#\n")?;
    let deaf = succeed(&lab, "policy apply deaf deaf.policy --all --dry-run").await?;
    ensure!(deaf.err.contains("alarms/#") && deaf.err.contains("0 sessions would be cut"), "{deaf:?}");
    write_file(&lab, "near.policy", "allow connect\nlimit addresses 10.0.0.0/8\n")?;
    ensure!(stdout(&lab, "policy apply near near.policy --all --dry-run").await?.contains("present"));
    client.ping().await?;
    succeed(&lab, "policy apply near near.policy --all").await?;
    ensure!(
        stdout(&lab, "policy test pump connect")
            .await?
            .starts_with("only within `limit addresses 10.0.0.0/8`")
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmed_preview_changes_nothing_that_it_has_not_shown() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let token = stdout(&lab, "api-token create ci --role administrator").await?;
    let rest = HttpClient::with_token(lab.rest(0)?, token.trim());
    let post = async |path: &str, body: &Value| {
        let reply = rest.send("POST", &format!("/api/v1/{path}"), &body.to_string()).await?.to_string();
        anyhow::Ok(serde_json::from_str::<Value>(reply.split_once("\r\n\r\n").context("no body")?.1)?)
    };
    let add = async |name: &str| {
        succeed(&lab, &format!("device create {name} --label site=north")).await?;
        lab.issue(name).await
    };
    add("first").await?;
    for (path, mut body) in [
        ("suspensions", object!({"suspend": {"label": "site=north"}})),
        ("transitions", object!({"selector": {"label": "site=north"}, "state": "revoked"})),
    ] {
        let preview = format!("{path}?dry_run=true");
        let stale = post(&preview, &body).await?["selection"].clone();
        lab.issue("unrelated").await?;
        if path == "suspensions" {
            add(path).await?
        } else {
            lab.issue("first").await?
        };
        let current = post(&preview, &body).await?["selection"].clone();
        body["selection"] = stale;
        let refused = post(path, &body).await?;
        ensure!(refused["detail"].to_string().contains("preview the change again"), "{refused}");
        body["selection"] = current;
        let done = post(path, &body).await?;
        ensure!(done["unchanged"] == 0 && done["fence"]["effective"] == true, "{done}");
        succeed(&lab, "device reactivate --all").await?;
    }

    post("policies", &object!({"name": "site", "text": "allow connect"})).await?;
    let console = HttpClient::signed_in(lab.rest(0)?, stdout(&lab, "console").await?.trim()).await?;
    let draft = "tenant=default&name=site&text=allow+connect&before=allow+connect&clients=all";
    post("policies", &object!({"name": "site", "text": "allow connect\nallow publish news"})).await?;
    let refused = console.send("POST", "/policy", draft).await?.to_string();
    ensure!(refused.contains("was changed since you read it"), "{refused}");
    ensure!(stdout(&lab, "policy show site").await?.contains("news"));
    ensure!(
        console
            .send("POST", "/policy/preview", draft)
            .await?
            .to_string()
            .matches("allow publish news")
            .count()
            > 2
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_imports_of_one_file_both_succeed() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 0).await?;
    let maker = ExternalAuthority::root("Maker")?;
    let leaves = (1..=600).map(|n| maker.leaf(&format!("d{n}"), n)).collect::<Result<Vec<_>>>()?;
    write(&lab, "fleet", &leaves.iter().map(|leaf| &leaf.chain[0][..]).collect::<Vec<_>>())?;
    let import = || json(&lab, "certificate import fleet.pem --device-name ${cn}");
    let both = <[Value; 2]>::from(tokio::try_join!(import(), import())?);
    ensure!(
        sum(&object!(both), "imported") == Some(600) && sum(&object!(both), "unchanged") == Some(600),
        "{both:?}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}
