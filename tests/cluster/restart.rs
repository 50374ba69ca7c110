//! A restart of the whole cluster preserves all state.

use anyhow::{Result, ensure};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster};

/// Returns the tenants, authorities, devices, certificates and settings as text.
async fn list_state(lab: &InProcessTestCluster) -> Result<String> {
    let channel = lab.channel(0)?;
    let tenant = String::from("default");
    let tenants = v1::tenants_client::TenantsClient::new(channel.clone())
        .list(v1::ListTenantsRequest {})
        .await?
        .into_inner()
        .tenants;
    let authorities = v1::authorities_client::AuthoritiesClient::new(channel.clone())
        .list(v1::ListAuthoritiesRequest { tenant: tenant.clone() })
        .await?
        .into_inner()
        .authorities;
    let devices = v1::devices_client::DevicesClient::new(channel.clone())
        .list(v1::ListDevicesRequest { tenant: tenant.clone(), ..Default::default() })
        .await?
        .into_inner()
        .devices;
    let mut certificates = v1::certificates_client::CertificatesClient::new(channel.clone())
        .list(v1::ListCertificatesRequest { tenant, ..Default::default() })
        .await?
        .into_inner()
        .certificates;
    // Usage times are recorded later, in batches, so they are not compared.
    for certificate in &mut certificates {
        certificate.first_used_ms = 0;
        certificate.last_used_ms = 0;
    }
    let settings = v1::settings_client::SettingsClient::new(channel)
        .list(v1::ListSettingsRequest {})
        .await?
        .into_inner()
        .settings;
    Ok(format!("{tenants:#?}\n{authorities:#?}\n{devices:#?}\n{certificates:#?}\n{settings:#?}"))
}

async fn audit(lab: &InProcessTestCluster) -> Result<Vec<v1::AuditEntry>> {
    let mut client = v1::audit_client::AuditClient::new(lab.channel(0)?);
    let list = client.list(v1::ListAuditRequest { page_size: 1_000, ..Default::default() }).await?;
    Ok(list.into_inner().entries)
}

fn by_id(device: &DeviceWithCertificate) -> Selector {
    Selector::CertificateId(device.certificate.id.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_restart_preserves_all_state() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let good = lab.issue("good").await?;
    let suspended = lab.issue("suspended").await?;
    let revoked = lab.issue("revoked").await?;
    lab.change(0, Transition::Suspend, by_id(&suspended)).await?;
    lab.change(1, Transition::Revoke, by_id(&revoked)).await?;
    lab.set("cut_deadline", "3s").await?;
    let before = list_state(&lab).await?;
    let audited = audit(&lab).await?;

    let lab = lab.restart().await?;
    ensure!(list_state(&lab).await? == before, "before: {before}\nafter: {}", list_state(&lab).await?);
    let audited_now = audit(&lab).await?;
    ensure!(audited_now.starts_with(&audited), "{audited:#?}\n{audited_now:#?}");
    for broker in 0..2 {
        lab.connect(broker, &good, "good").await?.ping().await?;
        ensure!(lab.try_connect(broker, &suspended, "suspended").await?.is_err());
        ensure!(lab.try_connect(broker, &revoked, "revoked").await?.is_err());
    }
    lab.change(2, Transition::Reactivate, by_id(&suspended)).await?;
    lab.connect(1, &suspended, "suspended").await?.ping().await?;
    // The authority's sealed key survived the restart, and can still sign.
    lab.connect(0, &lab.issue("later").await?, "later").await?.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}
