//! For every selector, a dry run counts exactly the sessions that the real change cuts.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use revoq_tests::access::{AUTHORITY, TENANT};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, SessionEnd};

/// The devices that a selector matches, and one that it does not match.
struct SelectorDevices {
    selected: Vec<DeviceWithCertificate>,
    other: DeviceWithCertificate,
}

async fn connect_all(
    lab: &InProcessTestCluster,
    targets: &SelectorDevices,
) -> Result<(Vec<MqttTestClient>, Vec<MqttTestClient>)> {
    let mut selected = Vec::new();
    let mut others = Vec::new();
    for broker in 0..2 {
        for device in &targets.selected {
            selected.push(lab.connect(broker, device, &format!("{}-{broker}", device.name)).await?);
        }
        others.push(lab.connect(broker, &targets.other, &format!("{}-{broker}", targets.other.name)).await?);
    }
    Ok((selected, others))
}

/// Performs a dry run and then the suspension. The counts must agree, and only the selected sessions may end.
async fn check(lab: &InProcessTestCluster, targets: &SelectorDevices, selector: Selector) -> Result<()> {
    let (selected, mut others) = connect_all(lab, targets).await.with_context(|| format!("{selector:?}"))?;
    let dry = lab.transition(1, Transition::Suspend, selector.clone(), true).await?;
    ensure!(dry.revision == 0 && dry.credentials == targets.selected.len() as u64, "{selector:?}: {dry:?}");
    let expected: u64 = dry.sessions.iter().map(|node| node.sessions).sum();
    ensure!(expected == selected.len() as u64, "{selector:?}: {dry:?}");

    let applied = lab.transition(2, Transition::Suspend, selector.clone(), false).await?;
    ensure!(
        (applied.credentials, applied.unchanged) == (dry.credentials, dry.unchanged),
        "{dry:?} {applied:?}"
    );
    let fence = lab.fence(2, applied.revision).await?;
    for counted in &dry.sessions {
        let cut = fence.nodes.iter().find(|node| node.node == counted.node).map(|node| node.sessions_cut);
        ensure!(cut.unwrap_or_default() == counted.sessions, "{selector:?}: {dry:?} {fence:?}");
    }
    for client in selected {
        ensure!(matches!(client.ended().await?, SessionEnd::Disconnect(_)), "{selector:?}");
    }
    for client in &mut others {
        client.ping().await.with_context(|| format!("{selector:?}"))?;
    }
    lab.change(0, Transition::Reactivate, selector).await?;
    for device in &targets.selected {
        lab.connect(0, device, "back").await?.ping().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_and_device_selectors_cut_what_the_dry_run_counts() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let targets =
        SelectorDevices { selected: vec![lab.issue("one").await?], other: lab.issue("other").await? };
    let certificate = &targets.selected[0].certificate;
    let serial = |text: &str, der: &[u8]| v1::SerialNumber {
        issuer_text: text.to_owned(),
        issuer_der: der.to_vec().into(),
        serial: certificate.serial.clone(),
        ..Default::default()
    };
    let selectors = [
        Selector::CertificateId(certificate.id.clone()),
        Selector::Fingerprint(certificate.fingerprint.clone()),
        Selector::Serial(serial(&certificate.issuer_text, &[])),
        Selector::Serial(serial("", &certificate.issuer)),
        Selector::Device(v1::DeviceName { tenant: TENANT.into(), name: "one".into() }),
    ];
    for selector in selectors {
        check(&lab, &targets, selector).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn label_time_and_authority_selectors_cut_what_the_dry_run_counts() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let label = v1::Label { key: "site".into(), value: "north".into() };
    let mut devices = DevicesClient::new(lab.channel(0)?);
    for name in ["first", "second"] {
        let labels = vec![label.clone()];
        devices.create(v1::CreateDeviceRequest { tenant: TENANT.into(), name: name.into(), labels }).await?;
    }
    let selected = vec![lab.issue("first").await?, lab.issue("second").await?];
    let before = selected.iter().map(|device| device.certificate.issued_ms).max().unwrap_or_default() + 1;
    revoq_tests::until("a later millisecond", std::time::Duration::from_secs(60), || async {
        Ok((revoq_tests::wait::now_ms()? > before).then_some(()))
    })
    .await?;
    lab.create_authority("elsewhere").await?;
    let targets = SelectorDevices { selected, other: lab.issue_by("elsewhere", "third").await? };
    let authority = v1::AuthorityName { tenant: TENANT.into(), name: AUTHORITY.into() };
    let issued_before = v1::IssuedBefore { tenant: TENANT.into(), authority: String::new(), time_ms: before };
    let selectors = [
        Selector::Label(v1::DeviceLabel { tenant: TENANT.into(), label: Some(label) }),
        Selector::IssuedBefore(issued_before),
        Selector::Authority(authority),
    ];
    for selector in selectors {
        check(&lab, &targets, selector).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tenant_selector_cuts_what_the_dry_run_counts() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let channel = lab.channel(0)?;
    let tenant = "acme";
    v1::tenants_client::TenantsClient::new(channel.clone())
        .create(v1::CreateTenantRequest { name: tenant.into() })
        .await?;
    let request =
        v1::CreateAuthorityRequest { tenant: tenant.into(), name: "theirs".into(), ..Default::default() };
    v1::authorities_client::AuthoritiesClient::new(channel).create(request).await?;
    let selected = vec![lab.issue_in(tenant, "theirs", "guest").await?];
    let targets = SelectorDevices { selected, other: lab.issue("host").await? };
    check(&lab, &targets, Selector::Tenant(tenant.into())).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
