//! Follows the CRLs that a certificate names, before it is registered on first use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::TenantName;
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_integrations::outbound::{AllowList, HttpError, parse_url, resolve};
use revoq_pki::crl::DistributionPoints;
use revoq_rows::Reader;
use revoq_state::plan::UncoveredCertificate;
use revoq_state::query;
use revoq_state::revocation::crl::CrlSourceConfig;
use tokio::time::timeout;

use super::discovery::{add_source, sources_for};
use super::{CrlJob, CrlLoader};
use crate::cluster::ACTOR;
use crate::error::Error;

/// How long a device waits for a name to be resolved, and then for the first download. It is rejected until that ends.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a host stays known as not allowed.
const FORBIDDEN_FOR: Duration = Duration::from_secs(60);
const FORBIDDEN_HOSTS_KEPT: usize = 1_000;

/// The hosts that an allow list has excluded, so that their names are not resolved for each device.
pub(super) type ForbiddenHosts = Arc<Mutex<HashMap<String, (AllowList, Instant)>>>;

/// The sources for the distribution points of these certificates, if the tenant may follow any.
pub fn named_sources(
    reader: &dyn Reader,
    tenant: &TenantName,
    certificates: &[UncoveredCertificate],
) -> Result<Vec<CrlSourceConfig>, Error> {
    if allow_list(reader)?.is_empty() && !query::crl_discovery_tenants(reader)?.contains(tenant) {
        return Ok(Vec::new());
    }
    let named =
        |one: &UncoveredCertificate| Some(sources_for(&DistributionPoints::of(&one.der)?, &one.issuer));
    Ok(certificates.iter().filter_map(named).flatten().collect())
}

fn allow_list(reader: &dyn Reader) -> Result<AllowList, Error> {
    query::setting(reader, &OUTBOUND_ALLOW, None)?.parse().map_err(Error::Precondition)
}

impl CrlLoader {
    /// Adds and loads a source, if its address is allowed or the tenant discovers all sources. Returns whether the tenant
    /// follows it.
    ///
    /// # Errors
    /// [`Error::Refused`] if the source cannot be added.
    #[boxed]
    pub async fn follow_named(&self, tenant: &TenantName, config: &CrlSourceConfig) -> Result<bool, Error> {
        let state = &self.cluster.state;
        let discovers = query::crl_discovery_tenants(&state.stale_read()?)?.contains(tenant);
        let allowed = allow_list(&state.stale_read()?)?;
        if !discovers && !self.may_reach(allowed, config.url.as_deref().unwrap_or_default()).await {
            return Ok(false);
        }
        let Some(name) = add_source(&self.cluster, tenant, config.clone(), false).await? else {
            return Ok(true);
        };
        let source = query::crls::source(&state.read().await?, tenant, &name)?;
        let (configured, stored) = source.map(|source| (source.configured(), source.config)).unzip();
        let actor = ACTOR.to_owned();
        let job = CrlJob {
            actor,
            tenant: tenant.clone(),
            name,
            stored,
            configured,
            config: config.clone(),
            dry_run: false,
        };
        // The source's status has any error, and the leader tries again.
        _ = timeout(WAIT_MAX, self.load_for_request(job, None)).await;
        Ok(true)
    }

    /// A name that cannot be resolved counts as allowed if all public addresses are.
    async fn may_reach(&self, allowed: AllowList, url: &str) -> bool {
        let Some(host) = parse_url(url).ok().and_then(|url| url.host_str().map(str::to_owned)) else {
            return false;
        };
        let known = self.forbidden.lock().get(&host).cloned();
        if known.is_some_and(|(list, since)| list == allowed && since.elapsed() < FORBIDDEN_FOR) {
            return false;
        }
        let may_reach = match timeout(WAIT_MAX, resolve(&allowed, &host)).await {
            Ok(Ok(_)) => true,
            Ok(Err(HttpError::NotAllowed(_))) => false,
            Ok(Err(_)) | Err(_) => allowed.allows_public(),
        };
        if !may_reach {
            let mut forbidden = self.forbidden.lock();
            if forbidden.len() >= FORBIDDEN_HOSTS_KEPT {
                forbidden.clear();
            }
            forbidden.insert(host, (allowed, Instant::now()));
        }
        may_reach
    }
}
