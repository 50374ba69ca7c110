//! A site is suspended as one change and undone exactly, through every interface.

use anyhow::{Context, Result, ensure};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::suspensions_client::SuspensionsClient;
use revoq_proto::v1::tokens_client::TokensClient;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, is_long};
use serde_json::{Value, json};

use crate::commands::{Backend, revoqctl};
use crate::isolation::transport::HttpClient;

/// A cluster whose site `north` has `size` devices.
struct Site {
    lab: InProcessTestCluster,
    /// The first, the middle and the last device, which are in different batches. The first is the clone.
    devices: Vec<DeviceWithCertificate>,
}

impl Site {
    async fn start(replicas: usize, size: usize) -> Result<Site> {
        let lab = InProcessTestCluster::start(replicas, 2).await?;
        lab.wait_feature("format-7").await?;
        let client = DevicesClient::new(lab.channel(0)?);
        let create = async |number| {
            let labels = vec![v1::Label { key: "site".into(), value: "north".into() }];
            let request = v1::CreateDeviceRequest { tenant: "default".into(), name: name(number), labels };
            client.clone().create(request).await.map(drop)
        };
        stream::iter(0..size).map(create).buffer_unordered(64).try_collect::<()>().await?;
        lab.revoqctl_ok(&["device", "create", "elsewhere"]).await?;
        let mut devices = Vec::new();
        for number in [0, size / 2, size - 1] {
            devices.push(lab.issue(&name(number)).await?);
        }
        Ok(Site { lab, devices })
    }

    /// Connects every device that is accepted.
    async fn connect(&self) -> Result<Vec<MqttTestClient>> {
        let mut sessions = Vec::new();
        for (node, device) in self.devices.iter().enumerate() {
            sessions.extend(self.lab.connect_leaf(node % 2, &device.leaf, &device.name).await?);
        }
        Ok(sessions)
    }

    async fn json(&self, line: &str) -> Result<Value> {
        let done = revoqctl(&self.lab, &format!("{line} --output json")).await?;
        ensure!(done.code == 0, "{line}: {done:?}");
        Ok(serde_json::from_str(&done.out)?)
    }

    async fn expect(&self, line: &str, code: i32, text: &str) -> Result<()> {
        let done = revoqctl(&self.lab, line).await?;
        ensure!(
            done.code == code && (done.err.contains(text) || done.out.contains(text)),
            "{line}: {done:?}"
        );
        Ok(())
    }
}

fn name(number: usize) -> String {
    format!("pump-{number:06}")
}

fn sessions_cut(fence: &Value) -> u64 {
    fence["nodes"].as_array().into_iter().flatten().filter_map(|node| node["sessions_cut"].as_u64()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_is_suspended_with_one_fence_and_undone_without_its_clones() -> Result<()> {
    let size = if is_long() { 100_000 } else { 1_100 };
    let site = Site::start(1, size).await?;
    site.json("device suspend pump-000000 --wait").await?;
    let sessions = site.connect().await?;
    let preview = format!("suspend {} of {size} matching devices, 2 live sessions", size - 1);
    site.expect("device suspend --label site=north --dry-run", 0, &preview).await?;
    let done = site.json("device suspend --label site=north --wait").await?;
    ensure!(
        done["changed"] == size - 1 && done["unchanged"] == 1 && sessions_cut(&done["fence"]) == 2,
        "{done}"
    );
    for session in sessions {
        session.ended().await?;
    }
    site.expect("device suspend pump-000001", 4, "suspended").await?;
    let warning = format!("2 of {size} suspended devices were suspended separately");
    site.expect("device reactivate --label site=north --dry-run", 0, &warning).await?;

    let undo = format!("device reactivate --undo {}", done["revision"]);
    let undone = site.json(&format!("{undo} --wait")).await?;
    ensure!(undone["changed"] == size - 2 && undone["unchanged"] == 2, "{undone}");
    ensure!(site.connect().await?.len() == 2);
    ensure!(site.json("device list --state suspended").await?["items"].as_array().map(Vec::len) == Some(2));
    site.expect(&undo, 4, "holds no suspension").await?;
    site.expect("device reactivate --all --wait", 0, "2 of 2 suspended devices were suspended separately")
        .await?;
    let sessions = site.connect().await?;
    ensure!(sessions.len() == 3);

    site.expect("device suspend --online --name-contains PUMP-000000 --dry-run", 0, "1 of 1 matching")
        .await?;
    site.expect("device suspend --label site=south", 3, "no matching device").await?;
    for line in ["device suspend", "device suspend pump --all", "device suspend --all --online"] {
        site.expect(line, 2, "give either").await?;
    }
    site.expect("certificate reactivate --undo 1 --label a=b", 2, "no other selection").await?;
    site.lab.cluster.shutdown().await;
    Ok(())
}

/// With `--long`, the selection exceeds `selector_match_max`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_of_credentials_by_label_is_undone_without_its_clones() -> Result<()> {
    let size = if is_long() { 100_000 } else { 10 };
    let site = Site::start(1, size).await?;
    let client = TokensClient::new(site.lab.channel(0)?);
    let add = async |number| {
        let request =
            v1::CreateTokenRequest { tenant: "default".into(), device: name(number), ..Default::default() };
        client.clone().create(request).await.map(drop)
    };
    stream::iter(0..size).map(add).buffer_unordered(64).try_collect::<()>().await?;
    site.json("certificate suspend --device pump-000000 --wait").await?;
    site.json("token suspend --device pump-000001").await?;
    let _sessions = site.connect().await?;
    site.expect("certificate suspend --label site=north --dry-run", 0, "2 live sessions").await?;
    let done = site.json("certificate suspend --label site=north --wait").await?;
    ensure!(done["credentials"] == size + 2 && sessions_cut(&done["fence"]) == 2, "{done}");
    let warning = format!("1 of {} suspended credentials was suspended separately", size + 3);
    site.expect("certificate reactivate --label site=north --dry-run", 0, &warning).await?;
    let undone = site.json(&format!("certificate reactivate --undo {} --wait", done["revision"])).await?;
    ensure!(undone["changed"] == size + 2 && undone["unchanged"] == 1, "{undone}");
    ensure!(site.connect().await?.len() == 2);
    site.expect("certificate reactivate --label site=north", 0, "1 of 1 suspended credential was").await?;
    site.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_suspensions_through_two_replicas_are_undone_one_by_one() -> Result<()> {
    let site = Site::start(3, 450).await?;
    let change = async |replica, action, change_id| {
        let tenant = "default".to_owned();
        let action = Some(action);
        let request = v1::ChangeSuspensionsRequest { tenant, action, change_id, ..Default::default() };
        anyhow::Ok(SuspensionsClient::new(site.lab.channel(replica)?).change(request).await?.into_inner())
    };
    let all = || Action::Suspend(v1::DeviceFilter { all: true, ..Default::default() });
    let pumps = || Action::Suspend(v1::DeviceFilter { name_contains: "pump".into(), ..Default::default() });
    // An interrupted call has reached one device, and its retry is the same change.
    change(0, Action::Suspend(v1::DeviceFilter { names: vec![name(0)], ..Default::default() }), 7).await?;
    let (first, second) = tokio::try_join!(change(1, all(), 7), change(2, pumps(), 0))?;
    ensure!(
        first.changed + second.changed == 451 && first.changed + first.unchanged == 451,
        "{first:?} {second:?}"
    );
    let undone = change(0, Action::Undo(first.revision), 8).await?;
    ensure!((undone.changed, undone.unchanged, undone.warnings.len()) == (1, 450, 1), "{undone:?}");
    let retried = change(1, Action::Undo(first.revision), 8).await?;
    ensure!(
        (retried.changed, retried.unchanged) == (1, 450) && retried.revision >= undone.revision,
        "{retried:?}"
    );
    let (one, other) = tokio::join!(
        change(1, Action::Undo(second.revision), 0),
        change(2, Action::Undo(second.revision), 0)
    );
    let both: Vec<_> = [one, other].into_iter().flatten().collect();
    ensure!(
        both.iter().map(|done| done.changed).sum::<u64>() == 450
            && both.iter().all(|done| done.unchanged == 0)
    );
    site.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_reports_a_completed_suspension_although_its_filter_no_longer_matches() -> Result<()> {
    let site = Site::start(1, 3).await?;
    let filter = v1::DeviceFilter { state: v1::State::Active.into(), ..Default::default() };
    let request = v1::ChangeSuspensionsRequest {
        tenant: "default".into(),
        action: Some(Action::Suspend(filter)),
        change_id: 7,
        ..Default::default()
    };
    let mut client = SuspensionsClient::new(site.lab.channel(0)?);
    let first = client.change(request.clone()).await?.into_inner();
    let retried = client.change(request.clone()).await?.into_inner();
    ensure!(first.changed > 0 && retried == first, "{first:?} {retried:?}");
    let other = client.change(v1::ChangeSuspensionsRequest { change_id: 8, ..request }).await;
    ensure!(other.is_err_and(|status| status.code() == tonic::Code::NotFound));
    site.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_and_the_console_suspend_every_match_and_undo_it() -> Result<()> {
    let site = Site::start(1, 350).await?;
    site.json("device suspend pump-000000 --wait").await?;
    let operator = Backend::with_role(&site.lab, "operator", &[]).await?;
    let call = async |body| operator.call("POST", "suspensions", body).await;
    let _sessions = site.connect().await?;
    let (_, done) = call(json!({"suspend": {"label": "site=north"}})).await?;
    ensure!(done["changed"] == 349 && done["unchanged"] == 1, "{done}");
    ensure!(sessions_cut(&site.json(&format!("cluster fence {}", done["revision"])).await?) == 2);
    ensure!(call(json!({"undo": done["revision"]})).await?.1["changed"] == 349);
    for body in [json!({}), json!({"suspend": {}}), json!({"suspend": {"all": true}, "undo": 1})] {
        ensure!(call(body.clone()).await?.0 == 400, "{body}");
    }
    let of_authority = json!({"undo": site.json("authority suspend factory").await?["revision"]});
    ensure!(call(of_authority.clone()).await?.0 == 403, "an operator has reactivated an authority");
    site.json(&format!("certificate reactivate --undo {} --wait", of_authority["undo"])).await?;

    let _sessions = site.connect().await?;
    let link = site.lab.revoqctl_ok(&["console"]).await?;
    let browser = HttpClient::signed_in(site.lab.rest(0)?, link.trim()).await?;
    let page = async |method, path: &str, form: &str, text: &str| {
        let page = browser.send(method, path, form).await?.to_string();
        ensure!(page.contains(text), "{path} lacks {text}: {page}");
        Ok(page)
    };
    let field = |page: &str, name: &str| {
        let value =
            page.split_once(&format!("name=\"{name}\" value=\"")).and_then(|(_, rest)| rest.split_once('"'));
        value.map(|(value, _)| value.replace('%', "%25").replace("&amp;", "%26")).context(name.to_owned())
    };
    let list = page("GET", "/devices?label=site%3Dnorth", "", "on all pages").await?;
    let selection = format!("tenant=default&matching={}", field(&list, "matching")?);
    page("POST", "/selection", &format!("{selection}&verb=Label&label=a%3Db"), "Label 350 devices ").await?;
    page("POST", "/selection", &format!("{selection}&verb=Suspend"), "Suspend 350 devices ").await?;
    let done = page("POST", "/selection/apply", &format!("{selection}&verb=Suspend"), "349 of 350").await?;
    let revision = field(&done, "revision")?;
    site.json(&format!("cluster fence {revision}")).await?;
    page("GET", &format!("/fences/{revision}"), "", "Effective everywhere: 2 sessions cut").await?;
    page("POST", "/selection", &format!("{selection}&verb=Reactivate"), "1 of 350 suspended devices was")
        .await?;
    let undo = format!("tenant=default&revision={revision}");
    page("POST", "/undo", &undo, "349 suspensions will be lifted").await?;
    page("POST", "/undo", &format!("{undo}&comment="), "349 of 350").await?;
    site.expect("device list --state suspended --output json", 0, "pump-000000").await?;
    site.lab.cluster.shutdown().await;
    Ok(())
}
