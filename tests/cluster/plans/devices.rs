//! `quota_devices`.

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use revoq_credentials::pem;
use revoq_mqtt::Version;
use revoq_proto::v1;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::login;
use revoq_tests::{MqttTestClient, until};
use tonic::Code;

use super::{OLGA, TIMEOUT, start, usage_of, write};
use crate::first_use::{cause, connect_until_accepted, trust};
use crate::revoqctl::{fails, json, run, stdout, succeed};
use crate::wills::jwts::{SECRET, jwt};

const REFUSAL: &str = "the limit quota_devices of 1 is reached; delete devices of tenant";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_to_all_replicas_fill_the_quota_exactly() -> Result<()> {
    let lab = start(3, 0).await?;
    succeed(&lab, "device create earlier --tenant acme").await?;
    succeed(&lab, "setting set quota_devices 10 --tenant acme").await?;
    let channels = [lab.channel(0)?, lab.channel(1)?, lab.channel(2)?];
    let create = async |n: usize| {
        let request =
            v1::CreateDeviceRequest { tenant: "acme".into(), name: format!("d{n}"), ..Default::default() };
        DevicesClient::new(channels[n % 3].clone()).create(request).await.map_err(|status| status.code())
    };
    let results = join_all((0..30).map(create)).await;
    let refused = results.iter().filter(|result| matches!(result, Err(Code::ResourceExhausted))).count();
    ensure!(refused == 21 && usage_of(&lab, "acme").await?["devices"] == 10, "{results:?}");
    succeed(&lab, "device create elsewhere").await?;

    for key in ["quota_devices", "quota_change_rate", "quota_message_rate", "quota_byte_rate"] {
        fails(&lab, &format!("{OLGA} setting set {key} unlimited"), "an administrator of the whole cluster")
            .await?;
    }
    succeed(&lab, "setting set quota_devices 1 --tenant acme").await?;
    write(&lab, "revoq.toml", "[tenants.acme]")?;
    succeed(&lab, &format!("{OLGA} apply revoq.toml --prune")).await?;
    succeed(&lab, &format!("{OLGA} apply revoq.toml --fail-on-drift")).await?;
    ensure!(usage_of(&lab, "acme").await?["devices"] == 10, "a lower quota removes nothing");
    succeed(&lab, &format!("{OLGA} token create earlier")).await?;
    fails(&lab, &format!("{OLGA} device create later"), REFUSAL).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_create_a_device_names_the_quota() -> Result<()> {
    let lab = start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let factory = ExternalAuthority::root("Factory")?;
    let leaf = factory.leaf("new", 1)?;
    write(&lab, "new.pem", pem::encode(pem::CERTIFICATE, &leaf.chain[0]))?;
    write(&lab, "secret", SECRET)?;
    write(&lab, "passwords.csv", "username,password\nnew,correct horse\n")?;
    write(&lab, "revoq.toml", "[tenants.default.logins.new]\npassword = { file = \"secret\" }\n")?;
    trust(&lab, "plant", &factory, &["--registration", "on-first-use"]).await?;
    succeed(&lab, "jwt trust idp --issuer idp --audience mqtt --secret-file secret --create-devices --wait")
        .await?;
    for line in ["renewal enable", "device create only", "setting set quota_devices 1"] {
        succeed(&lab, line).await?;
    }
    for line in [
        "device create new",
        "certificate issue new",
        "certificate register new new.pem",
        "certificate import new.pem",
        "password set new --device new --password-file secret",
        "password import passwords.csv",
        "token create new",
        "renewal token create new",
        "apply revoq.toml",
        "certificate explain new.pem",
    ] {
        let done = run(&lab, line).await?;
        ensure!(format!("{}{}", done.out, done.err).contains(REFUSAL), "{line}: {done:?}");
    }

    let entries = json(&lab, "audit list --all").await?["items"].take();
    let refusal = cause(&lab, &leaf, "certificate").await?;
    ensure!(refusal.contains(REFUSAL), "{refusal}");
    let log_in = async || {
        let connect = login(Version::V5, "jwt", Some(&jwt("idp", "holder", "1", 3_600)?))?;
        anyhow::Ok(MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, connect).await?.ok())
    };
    ensure!(log_in().await?.is_none());
    let refused = stdout(&lab, "session refused").await?;
    ensure!(refused.matches(REFUSAL).count() == 2, "{refused}");
    ensure!(json(&lab, "audit list --all").await?["items"] == entries, "rejected clients write nothing");
    ensure!(usage_of(&lab, "default").await?["devices"] == 1);

    succeed(&lab, "device delete only --yes").await?;
    connect_until_accepted(&lab, 0, &leaf, "certificate").await?;
    succeed(&lab, "setting set quota_devices 2 --tenant default").await?;
    until("the JWT is accepted", TIMEOUT, log_in).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
