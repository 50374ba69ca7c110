//! Times the first page of each list and search.

use std::time::Instant;

use anyhow::{Context, Result};
use revoq_credentials::Millis;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Serialize;
use tonic::transport::Channel;

use super::certificates::{certificate, device, fingerprint};
use super::console::ConsoleClient;
use crate::servers::admin::{AUTHORITY, TENANT};

/// The largest page, which `revoqctl` requests.
pub(super) const PAGE_SIZE: u32 = 1_000;
/// The only request that is not a first page: it follows one that shows progress.
pub(super) const WHOLE_SCAN: &str = "all devices sorted";
/// A name that matches nothing.
const ABSENT: &str = "absent";

/// The time from a request until its whole response has arrived.
#[derive(Debug, Serialize)]
pub(super) struct PageTiming {
    pub(super) name: String,
    pub(super) ms: f64,
}

/// Requests each page once. Searches that match look for certificate `n`.
pub(super) async fn measure(channel: Channel, n: usize) -> Result<Vec<PageTiming>> {
    let mut timer = PageTimer { channel, timings: Vec::new() };
    timer.certificates(n).await?;
    timer.devices_and_audit().await?;
    timer.configuration().await?;
    timer.sessions().await?;
    timer.console(n).await?;
    Ok(timer.timings)
}

struct PageTimer {
    channel: Channel,
    timings: Vec<PageTiming>,
}

impl PageTimer {
    async fn time<T, E: Into<anyhow::Error>>(
        &mut self,
        name: &str,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<()> {
        let begun = Instant::now();
        request.await.map_err(Into::<anyhow::Error>::into).with_context(|| format!("requesting {name}"))?;
        self.timings.push(PageTiming { name: name.to_owned(), ms: begun.elapsed().as_secs_f64() * 1e3 });
        Ok(())
    }

    async fn certificates(&mut self, n: usize) -> Result<()> {
        use v1::ListCertificatesRequest as List;
        let mut client = v1::certificates_client::CertificatesClient::new(self.channel.clone());
        let all = || List { tenant: TENANT.into(), page_size: PAGE_SIZE, ..Default::default() };
        for (name, request) in [
            ("certificates", all()),
            ("certificates, suspended", List { state: v1::State::Suspended.into(), ..all() }),
            ("certificates, revoked", List { state: v1::State::Revoked.into(), ..all() }),
            ("certificates by authority", List { authority: AUTHORITY.into(), ..all() }),
            ("certificates by authority, no match", List { authority: ABSENT.into(), ..all() }),
            ("certificates by device", List { device: device(n), ..all() }),
            ("certificates by device, no match", List { device: ABSENT.into(), ..all() }),
        ] {
            self.time(name, client.list(request)).await?;
        }
        let wanted = certificate(n, Millis(0));
        let issuer_text = wanted.issuer_text;
        let serial = wanted.serial.as_bytes().to_vec().into();
        let selector = Some(Selector::Serial(v1::SerialNumber { issuer_text, serial, ..Default::default() }));
        self.time("certificate by serial number", client.show(v1::Selector { selector })).await
    }

    async fn devices_and_audit(&mut self) -> Result<()> {
        let tenant = || TENANT.to_owned();
        let page_size = PAGE_SIZE;
        let mut client = v1::devices_client::DevicesClient::new(self.channel.clone());
        let absent = v1::Label { key: ABSENT.into(), value: ABSENT.into() };
        for (name, label) in [("devices", None), ("devices by label, no match", Some(absent))] {
            let request = v1::ListDevicesRequest { tenant: tenant(), label, page_size, ..Default::default() };
            self.time(name, client.list(request)).await?;
        }
        let mut client = v1::diagnostics_client::DiagnosticsClient::new(self.channel.clone());
        let request = v1::ListPresenceRequest {
            tenant: tenant(),
            presence: "offline".into(),
            page_size,
            ..Default::default()
        };
        self.time("devices, offline", client.list_presence(request)).await?;
        let mut client = v1::passwords_client::PasswordsClient::new(self.channel.clone());
        let request = v1::ListPasswordsRequest { tenant: tenant(), page_size, ..Default::default() };
        self.time("passwords (empty)", client.list(request)).await?;
        let mut client = v1::tokens_client::TokensClient::new(self.channel.clone());
        let request = v1::ListTokensRequest { tenant: tenant(), page_size, ..Default::default() };
        self.time("tokens (empty)", client.list(request)).await?;
        let mut client = v1::audit_client::AuditClient::new(self.channel.clone());
        for (name, tenant) in
            [("audit", ""), ("audit by tenant", TENANT), ("audit by tenant, no match", ABSENT)]
        {
            let request = v1::ListAuditRequest { after: 0, page_size, tenant: tenant.into() };
            self.time(name, client.list(request)).await?;
        }
        Ok(())
    }

    async fn configuration(&mut self) -> Result<()> {
        let mut client = v1::cluster_client::ClusterClient::new(self.channel.clone());
        self.time("cluster status", client.status(v1::ClusterStatusRequest {})).await?;
        let mut client = v1::tenants_client::TenantsClient::new(self.channel.clone());
        self.time("tenants", client.list(v1::ListTenantsRequest {})).await?;
        let mut client = v1::authorities_client::AuthoritiesClient::new(self.channel.clone());
        self.time("authorities", client.list(v1::ListAuthoritiesRequest { tenant: TENANT.into() })).await?;
        let mut client = v1::administrators_client::AdministratorsClient::new(self.channel.clone());
        self.time("administrators", client.list(v1::ListAdministratorsRequest {})).await?;
        let mut client = v1::settings_client::SettingsClient::new(self.channel.clone());
        self.time("settings", client.list(v1::ListSettingsRequest {})).await?;
        let mut client = v1::policies_client::PoliciesClient::new(self.channel.clone());
        self.time("policies (empty)", client.list(v1::ListPoliciesRequest { tenant: TENANT.into() })).await?;
        let mut client = v1::topic_maps_client::TopicMapsClient::new(self.channel.clone());
        self.time("topic maps (empty)", client.list(v1::ListTopicMapsRequest { tenant: TENANT.into() })).await
    }

    async fn sessions(&mut self) -> Result<()> {
        let mut client = v1::sessions_client::SessionsClient::new(self.channel.clone());
        self.time("sessions (empty)", client.list(v1::ListSessionsRequest::default())).await?;
        self.time("refused clients (empty)", client.refused(v1::ListRefusalsRequest::default())).await?;
        self.time("queues (empty)", client.queues(v1::ListQueuesRequest::default())).await?;
        let mut client = v1::retained_client::RetainedClient::new(self.channel.clone());
        let request =
            v1::ListRetainedRequest { tenant: TENANT.into(), filter: "#".into(), ..Default::default() };
        self.time("retained messages (empty)", client.list(request)).await
    }

    async fn console(&mut self, n: usize) -> Result<()> {
        let console = ConsoleClient::sign_in(self.channel.clone()).await?;
        for (name, path) in [
            ("overview", "/"),
            ("devices", "/devices"),
            ("devices, offline", "/devices?presence=offline"),
            ("devices, newest first", "/devices?sort=newest"),
            ("devices by name, no match", "/devices?text=absent"),
            ("devices awaiting approval", "/devices?attention=approval"),
            ("certificates", "/credentials"),
            ("search by prefix", "/find?q=device-"),
            ("search by device", &format!("/find?q={}", device(n))),
            ("search by fingerprint", &format!("/find?q={}", fingerprint(n))),
            ("search, no match", "/find?q=absent"),
            ("audit", "/audit"),
            ("audit search, no match", "/audit?text=absent"),
            (WHOLE_SCAN, "/devices?sort=newest&wait=true"),
        ] {
            self.time(&format!("console: {name}"), console.request("GET", path, "")).await?;
        }
        Ok(())
    }
}
