//! Driver: creates sources for the CRL distribution points in the certificates of tenants that opted in.
//!
//! The leader reads a tenant's certificates in the order of their registration, and then follows the end of
//! that index. A distribution point counts only if a known CA may have signed its certificate.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_credentials::ids::PageToken;
use revoq_credentials::x509::{CertificateSummary, is_signed_by, key_id, may_be_signed_by};
use revoq_credentials::{CrlSourceName, Fingerprint, Millis, Refusal, Revision, TenantName};
use revoq_pki::crl::{DistributionPoints, is_http};
use revoq_rows::Reader;
use revoq_state::query::{self, CertificateFilter};
use revoq_state::revocation::crl::{CrlSourceConfig, CrlStep};
use revoq_state::{Command, plan};
use tracing::{debug, info, warn};

use super::default_config;
use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

const INTERVAL: Duration = Duration::from_secs(2);
/// A scan starts again after this long, which finds certificates that were indexed behind its position.
const RESCAN_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
const PAGE_SIZE: usize = 100;
const PAGES_PER_STEP: usize = 100;
/// The number of distribution points that a scan remembers, to avoid verifying signatures again.
const SEEN_MAX: usize = 2_000;

/// The progress through one tenant's certificates.
struct Scan {
    /// The DER of the tenant's CAs. The scan starts again when they change.
    issuers: Vec<Vec<u8>>,
    /// The hash of each issuer's name.
    subjects: Vec<Option<Fingerprint>>,
    started: Instant,
    position: Option<PageToken>,
    /// The revision at which the scan last reached the end.
    complete_at: Option<u64>,
    seen: HashSet<DistributionPoints>,
    found: Vec<CrlSourceConfig>,
}

/// Runs until it is dropped.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut scans = HashMap::new();
    let mut pacer = cluster.state.pacer(INTERVAL);
    let mut has_failed = false;
    loop {
        pacer.wait(scans.is_empty() && !has_failed).await;
        has_failed = false;
        if !cluster.state.group.leadership().borrow().is_leader {
            scans.clear();
        } else if let Err(error) = step(&cluster, &mut scans).await {
            debug!(%error, "cannot look for CRL distribution points; retrying");
            has_failed = true;
        }
    }
}

/// An error discards the tenant's scan, so that nothing that it found is lost.
async fn step(cluster: &Cluster, scans: &mut HashMap<TenantName, Scan>) -> Result<(), Error> {
    let enabled = query::crl_discovery_tenants(&cluster.state.stale_read()?)?;
    scans.retain(|tenant, scan| enabled.contains(tenant) && scan.started.elapsed() < RESCAN_INTERVAL);
    for tenant in enabled {
        let reader = cluster.state.stale_read()?;
        let now = cluster.state.clock.now();
        if scans.get(&tenant).is_some_and(|scan| scan.complete_at == Some(reader.applied())) {
            continue;
        }
        let previous = scans.remove(&tenant);
        let name = tenant.clone();
        let mut scan = run_blocking(move || {
            let issuers = plan::known_issuers(&reader, &name)?;
            let mut scan =
                previous.filter(|scan| scan.issuers == issuers).unwrap_or_else(|| Scan::new(&issuers));
            scan.complete_at = scan.advance(&reader, &name, now)?.then(|| reader.applied());
            Ok(scan)
        })
        .await?;
        for config in std::mem::take(&mut scan.found) {
            match add_source(cluster, &tenant, config, true).await {
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        scans.insert(tenant, scan);
    }
    Ok(())
}

impl Scan {
    /// Starts with the CA certificates, whose distribution points cover the intermediates.
    fn new(issuers: &[Vec<u8>]) -> Scan {
        let subjects = issuers.iter().map(|der| Some(CertificateSummary::of(der)?.subject)).collect();
        let started = Instant::now();
        let seen = HashSet::new();
        let found = Vec::new();
        let mut scan = Scan {
            issuers: issuers.to_vec(),
            subjects,
            started,
            position: None,
            complete_at: None,
            seen,
            found,
        };
        for der in issuers {
            scan.examine(der);
        }
        scan
    }

    /// Returns whether the scan has reached the end.
    fn advance(&mut self, reader: &dyn Reader, tenant: &TenantName, now: Millis) -> Result<bool, Error> {
        for _ in 0..PAGES_PER_STEP {
            let all = CertificateFilter::default();
            let position = self.position.as_ref();
            let page = query::list_certificates(reader, tenant, &all, PAGE_SIZE, position)?;
            for certificate in page.items.iter().filter(|certificate| now <= certificate.not_after) {
                self.examine(&certificate.der);
            }
            let Some(next) = page.next else { return Ok(true) };
            self.position = Some(next);
            if self.found.len() >= PAGE_SIZE {
                break;
            }
        }
        Ok(false)
    }

    fn examine(&mut self, der: &[u8]) {
        let Some(points) = DistributionPoints::of(der).filter(|points| !self.seen.contains(points)) else {
            return;
        };
        let named = self.issuers.iter().zip(&self.subjects).filter(|(_, name)| **name == Some(points.issuer));
        let possible = named.map(|(issuer, _)| issuer).filter(|issuer| may_be_signed_by(der, issuer));
        let Some(issuer) = possible.min_by_key(|issuer| !is_signed_by(der, issuer)) else { return };
        self.found.extend(sources_for(&points, issuer));
        if self.seen.len() == SEEN_MAX {
            self.seen.clear();
        }
        self.seen.insert(points);
    }
}

/// The configuration of a source for each distribution point of a certificate, whose issuer has this DER certificate.
pub(super) fn sources_for(points: &DistributionPoints, issuer: &[u8]) -> Vec<CrlSourceConfig> {
    let source = |url: &String| CrlSourceConfig {
        issuer: issuer.to_vec(),
        url: Some(url.clone()),
        delta_url: points.delta_url.clone().filter(|url| is_http(url)),
        is_discovered: true,
        ..default_config()
    };
    points.urls.iter().map(source).collect()
}

/// Adds a source and returns its name, unless one exists. For an unsupported URL, any source of the issuer is enough.
/// Without one, the new source reports that URL as its failure.
pub(super) async fn add_source(
    cluster: &Cluster,
    tenant: &TenantName,
    config: CrlSourceConfig,
    needs_discovery: bool,
) -> Result<Option<CrlSourceName>, Error> {
    let (Some(key), Some(url)) = (key_id(&config.issuer), config.url.clone()) else { return Ok(None) };
    let hash = Fingerprint::of(format!("{key} {url}").as_bytes()).to_string();
    let name: CrlSourceName = format!("discovered-{}", &hash[..12]).parse()?;
    let reader = cluster.state.read().await?;
    let exists = query::crls::sources(&reader, Some(tenant))?.iter().any(|source| {
        let has_url = source.config.url == config.url || !is_http(&url);
        source.name == name || (has_url && key_id(&source.config.issuer) == Some(key))
    });
    let authority = query::authority_by_fingerprint(&reader, &Fingerprint::of(&config.issuer))?;
    if exists || authority.is_some_and(|authority| authority.sealed_key.is_some()) {
        return Ok(None);
    }
    let step = CrlStep::Configure { config };
    // The condition also fails once discovery is off.
    let step =
        if needs_discovery { plan::if_unchanged(&reader, tenant, &name, None, step) } else { Ok(step) };
    let rehearsed = step.and_then(|step| {
        let command = Command::new(ACTOR, cluster.state.clock.stamp(), step.on(tenant, &name));
        // A dry run keeps refusals from filling the audit log.
        revoq_state::apply(&reader, Revision(reader.applied() + 1), &command)?.result?;
        Ok(command.operation)
    });
    if let Err(revoq_state::Error::Refused(refusal)) = &rehearsed {
        if let Refusal::Limit { name, .. } = refusal {
            cluster.state.counts.state_limit(name);
        }
        cluster.state.counts.crls.failures.inc();
        warn!(%tenant, url, %refusal, "cannot follow a CRL distribution point");
    }
    let operation = rehearsed?;
    cluster.propose(ACTOR, operation).await??;
    info!(%tenant, source = %name, url, "following a CRL distribution point");
    Ok(Some(name))
}
