//! Changing the labels of a device.

use anyhow::{Result, ensure};
use revoq_mqtt::{QoS, ReasonCode, Version};
use revoq_proto::v1::policy_clients::{Clients, WithLabel};
use revoq_tests::InProcessTestCluster;

use super::{OPEN, client, connect, message, open_to_all, publish, subscribe};

/// Starts two broker nodes. Devices with the label `site` may use only the topics of that site.
async fn with_site_policy() -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    lab.revoqctl_ok(&["device", "create", "pump", "--label", "site=north", "--label", "kind=pump"]).await?;
    lab.revoqctl_ok(&["device", "create", "other"]).await?;
    open_to_all(&lab).await?;
    lab.apply_policy("open", OPEN, Clients::Device("other".to_owned())).await?;
    let labelled = Clients::Label(WithLabel { key: "site".into(), value: None });
    lab.apply_policy("own-site", "allow connect\nallow publish,subscribe ${label.site}/#", labelled).await?;
    lab.revoqctl_ok(&["policy", "detach", "open", "--all", "--wait"]).await?;
    Ok(lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_and_new_sessions_use_the_new_labels_once_the_fence_is_complete() -> Result<()> {
    let lab = with_site_policy().await?;
    let pump = lab.issue("pump").await?;
    let other = lab.issue("other").await?;
    let mut live = client(&lab, 0, &pump, connect(Version::V5, "live")?).await?;
    let mut writer = client(&lab, 1, &other, connect(Version::V5, "writer")?).await?;
    let mut sites = ["north", "Hall 3"];
    for round in 0..10 {
        let [old, new] = sites;
        ensure!(
            subscribe(&mut live, &format!("{old}/in"), QoS::AtLeastOnce).await? == ReasonCode::GrantedQos1
        );
        lab.revoqctl_ok(&["device", "label", "pump", &format!("site={new}"), "--wait"]).await?;
        publish(&mut writer, message(&format!("{old}/in"), "denied", QoS::AtLeastOnce, false)?).await?;
        let mut fresh = client(&lab, round % 2, &pump, connect(Version::V5, "fresh")?).await?;
        for session in [&mut live, &mut fresh] {
            for (site, is_allowed) in [(old, false), (new, true)] {
                let reason =
                    publish(session, message(&format!("{site}/out"), "", QoS::AtLeastOnce, false)?).await?;
                ensure!(reason.is_error() != is_allowed, "round {round}, {site}: {reason:?}");
            }
        }
        sites.reverse();
    }
    live.expect_quiet().await?;
    lab.revoqctl_ok(&["device", "label", "pump", "--remove", "site", "--wait"]).await?;
    live.send([0xC0, 0]).await?;
    live.disconnected(ReasonCode::NotAuthorized).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selectors_and_the_audit_log_follow_the_new_labels() -> Result<()> {
    let lab = with_site_policy().await?;
    lab.issue("pump").await?;
    lab.create_open_tenant("rival").await?;
    let label = "site=Hall of tenant rival ";
    lab.revoqctl_ok(&["device", "label", "pump", label]).await?;
    for (label, is_listed) in [("site=north", false), (label, true), ("kind=pump", true)] {
        let listed = lab.revoqctl_ok(&["device", "list", "--label", label]).await?;
        ensure!(listed.contains("pump") == is_listed, "{label}: {listed}");
    }
    lab.revoqctl_ok(&["certificate", "suspend", "--label", label]).await?;
    for (tenant, is_shown) in [("default", true), ("rival", false)] {
        let audit = lab.revoqctl_ok(&["audit", "list", "--tenant", tenant]).await?;
        ensure!(["device.label", "suspend"].map(|action| audit.contains(action)) == [is_shown; 2], "{audit}");
    }
    let conflict = lab.revoqctl(&["device", "label", "pump", "kind=valve", "--remove", "kind"]).await?;
    ensure!(conflict.err.contains("either set it or remove it"), "{}", conflict.err);
    lab.cluster.shutdown().await;
    Ok(())
}
