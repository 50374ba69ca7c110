//! A worker's tenant, from provisioning to deletion. Every change that a worker makes is in this file.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};

use super::control::ControlPlane;
use crate::client::tls::ClientCertificate;
use crate::report::progress::{Progress, note};

/// The start of the names of tenants and devices.
const PREFIX: &str = "revoq-bench-";
pub(crate) const AUTHORITY: &str = "revoq-bench";
const CONCURRENT_CALLS: usize = 32;
const DELETE_ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A tenant with one authority, and one device for each client.
#[derive(Clone)]
pub(crate) struct BenchTenant {
    control: ControlPlane,
    name: String,
}

pub(super) struct Device {
    pub(super) name: String,
    pub(super) leaf: ClientCertificate,
}

impl BenchTenant {
    /// Chooses a name with 64 random bits. A tenant of that name is therefore this worker's, even if the
    /// response to its creation is lost.
    pub(crate) fn random(control: ControlPlane) -> BenchTenant {
        BenchTenant::named(control, format!("{PREFIX}{:016x}", rand::random::<u64>()))
    }

    pub(super) fn named(control: ControlPlane, name: String) -> BenchTenant {
        assert!(is_bench_name(&name), "{name} is not a load test tenant");
        BenchTenant { control, name }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn control(&self) -> &ControlPlane {
        &self.control
    }

    pub(super) async fn create(&self) -> Result<()> {
        self.control.create_tenant(&self.name).await.context("creating the tenant")
    }

    /// Creates `count` devices, and waits until the broker nodes accept them.
    pub(super) async fn provision(&self, count: u32, lifetime: Duration) -> Result<Vec<Device>> {
        let ttl_ms = u64::try_from(lifetime.as_millis())?;
        let authority = v1::CreateAuthorityRequest {
            tenant: self.name.clone(),
            name: AUTHORITY.to_owned(),
            common_name: self.name.clone(),
            ttl_ms,
            ..Default::default()
        };
        self.control.create_authority(authority).await.context("creating the authority")?;
        let mut issued = stream::iter(0..count).map(|n| self.issue(n, ttl_ms)).buffered(CONCURRENT_CALLS);
        let mut progress = Progress::new("devices created", count as usize);
        let mut devices = Vec::new();
        let mut latest = 0;
        while let Some((device, revision)) = issued.try_next().await? {
            devices.push(device);
            latest = latest.max(revision);
            progress.advance(1);
        }
        self.control.fence(latest).await.context("waiting for the broker nodes to learn of the devices")?;
        Ok(devices)
    }

    async fn issue(&self, number: u32, ttl_ms: u64) -> Result<(Device, u64)> {
        let name = device_name(number as usize);
        let request = v1::IssueCertificateRequest {
            tenant: self.name.clone(),
            device: name.clone(),
            authority: AUTHORITY.to_owned(),
            ttl_ms,
            ..Default::default()
        };
        let issued = self.control.issue(request).await.context("issuing a certificate")?;
        let certificate = issued.chain.first().context("the response has no certificate")?.to_vec();
        let leaf = ClientCertificate { chain: vec![certificate], key: issued.private_key.to_vec() };
        Ok((Device { name, leaf }, issued.revision))
    }

    /// Revokes a device, and returns the revision of the change.
    pub(super) async fn revoke(&self, device: &Device) -> Result<u64> {
        self.control.transition(Transition::Revoke, self.select(device.name.clone())).await
    }

    /// Deletes the tenant if it exists, unless it has a device or authority that no worker creates.
    ///
    /// Each attempt lists the contents again, because the requests of an interrupted run can still add to them.
    pub(super) async fn delete(&self) -> Result<()> {
        let mut attempt = 1;
        while self.control.tenants().await?.iter().any(|tenant| tenant.name == self.name) {
            let devices = self.control.devices(&self.name).await?;
            let authorities = self.control.authorities(&self.name).await?;
            let foreign = devices.iter().find(|name| !is_device_name(name));
            if let Some(name) = foreign.or(authorities.iter().find(|name| *name != AUTHORITY)) {
                bail!(
                    "the tenant {} has the device or authority {name:?}, which revoq-bench did not create: \
                     delete that with revoqctl first",
                    self.name
                );
            }
            match self.delete_with(devices, authorities).await {
                Ok(()) => break,
                Err(error) if attempt == DELETE_ATTEMPTS => return Err(error),
                Err(error) => note(format_args!("retrying the cleanup: {error:#}")),
            }
            attempt += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn delete_with(&self, devices: Vec<String>, authorities: Vec<String>) -> Result<()> {
        let delete = |selector| self.control.transition(Transition::Delete, selector);
        let mut progress = Progress::new("devices deleted", devices.len());
        let mut deleted =
            stream::iter(devices).map(|name| delete(self.select(name))).buffer_unordered(CONCURRENT_CALLS);
        while deleted.try_next().await?.is_some() {
            progress.advance(1);
        }
        for name in authorities {
            delete(Selector::Authority(v1::AuthorityName { tenant: self.name.clone(), name })).await?;
        }
        delete(Selector::Tenant(self.name.clone())).await?;
        note(format_args!("deleted the tenant {}", self.name));
        Ok(())
    }

    fn select(&self, device: String) -> Selector {
        Selector::Device(v1::DeviceName { tenant: self.name.clone(), name: device })
    }
}

/// Whether [`BenchTenant::random`] can choose this name.
pub(super) fn is_bench_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|id| id.len() == 16 && id.bytes().all(|b| b.is_ascii_hexdigit()))
}

pub(crate) fn device_name(number: usize) -> String {
    format!("{PREFIX}{number}")
}

fn is_device_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|number| number.parse::<u32>().is_ok())
}
