//! Driver: loads the CRLs of one source, from a file or from its URLs.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use futures_util::FutureExt as _;
use revoq_consensus::Error as ConsensusError;
use revoq_credentials::limits::AUDIT_TEXT_BYTES_MAX;
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_credentials::x509::CrlScope;
use revoq_credentials::{Change, CrlSourceName, Millis, Refusal, Revision, TenantName};
use revoq_integrations::outbound::{HttpClient, HttpError};
use revoq_pki::crl::{self, CrlError, UnverifiedCrl, VerifiedCrl};
use revoq_proto::CRL_BYTES_MAX;
use revoq_state::crl_import::{CrlImport, CrlImportReport};
use revoq_state::revocation::crl::{CrlHeader, CrlSourceConfig, CrlStep, RevocationList};
use revoq_state::{plan, query};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use crate::blocking::run_blocking;
use crate::cluster::crl_import::is_leader_change;
use crate::cluster::{ACTOR, Cluster};
use crate::counts::LimitKind;
use crate::error::{Error, STOPPED};
use crate::slots::{SharedSlots, Slot};
use crate::tasks::Tasks;

/// A CRL up to this size is small, and never waits for a large CRL or a slow server.
const SMALL_BYTES_MAX: usize = 1 << 20; // limit: crls
/// The number of large CRLs that a replica holds in memory at once, one per tenant. Others wait, and are requested a second
/// time when their turn comes.
const LARGE_CRLS_MAX: usize = 2; // limit: crls
/// The number of API requests that load CRLs at once on a replica. Others wait.
const REQUESTS_MAX: usize = 32; // limit: crls
/// The time limit for downloading a small CRL. The source is then `failing`.
const SMALL_TIMEOUT: Duration = Duration::from_secs(30); // limit: crls
/// The time limit for downloading a large CRL.
const LARGE_TIMEOUT: Duration = Duration::from_secs(300); // limit: crls

/// Loads CRLs. Clones share the limits.
#[derive(Clone)]
pub struct CrlLoader {
    pub(super) cluster: Arc<Cluster>,
    tasks: Tasks,
    large: SharedSlots,
    requests: SharedSlots,
    pub(super) forbidden: super::first_use::ForbiddenHosts,
}

/// The source into which CRLs are loaded.
pub struct CrlJob {
    pub actor: String,
    pub tenant: TenantName,
    pub name: CrlSourceName,
    /// The stored configuration, or `None` for a new source.
    pub stored: Option<CrlSourceConfig>,
    /// The revision of `stored`. The job fails if another command changes or resets the source.
    pub configured: Option<Revision>,
    /// Replaces `stored` once a CRL is verified. An empty issuer is looked up among the tenant's CAs.
    pub config: CrlSourceConfig,
    pub dry_run: bool,
}

/// The result of a [`CrlJob`].
#[derive(Default)]
pub struct CrlOutcome {
    /// One report for each CRL, in the order of import.
    pub reports: Vec<CrlImportReport>,
    /// In a dry run, the denials that would be committed.
    pub changes: Vec<Change>,
    pub warnings: Vec<String>,
    /// The certificate of the CA that has signed the CRLs, in DER.
    pub issuer: Vec<u8>,
    /// The delta URL that the last CRL named.
    delta_url: Option<String>,
    /// Whether a command may have been proposed.
    has_begun: bool,
}

/// A CRL file in memory.
struct CrlFile {
    content: Bytes,
    permit: Option<Slot>,
}

impl CrlLoader {
    pub(crate) fn new(cluster: Arc<Cluster>, tasks: Tasks) -> CrlLoader {
        let [large, requests] = [LARGE_CRLS_MAX, REQUESTS_MAX].map(SharedSlots::beside_cluster);
        CrlLoader { cluster, tasks, large, requests, forbidden: Arc::default() }
    }

    /// Imports a file, or else downloads the source's URLs. Once the job has started, it completes even if the
    /// caller disconnects.
    #[boxed]
    pub async fn load_for_request(&self, job: CrlJob, file: Option<Bytes>) -> Result<CrlOutcome, Error> {
        let request = self.acquire(&self.requests, &job.tenant).await;
        let is_large = file.as_ref().is_some_and(|content| content.len() > SMALL_BYTES_MAX);
        let permit = if is_large { Some(self.acquire(&self.large, &job.tenant).await) } else { None };
        let loader = self.clone();
        let (done, outcome) = oneshot::channel();
        self.tasks.spawn(async move {
            _ = done.send(loader.load(job, file.map(|content| CrlFile { content, permit })).await);
            drop(request);
        });
        outcome.await.map_err(|_| Error::Unavailable(STOPPED.to_owned()))?
    }

    /// Downloads the source's URLs, and returns whether all CRLs were imported.
    pub(super) async fn poll(&self, job: CrlJob) -> bool {
        self.load(job, None).await.is_ok()
    }

    async fn load(&self, mut job: CrlJob, file: Option<CrlFile>) -> Result<CrlOutcome, Error> {
        let mut outcome = CrlOutcome::default();
        let result = match file {
            Some(file) => self.import(&mut job, file, &mut outcome).await,
            None => self.import_urls(&mut job, &mut outcome).boxed().await,
        };
        if !job.dry_run
            && let Err(error) = self.record(&job, result.as_ref().err()).await
        {
            debug!(%error, "cannot record the status of a CRL source");
        }
        match result {
            // These errors state that nothing was changed.
            Err(error) if outcome.has_begun && is_leader_change(&error) => {
                Err(ConsensusError::Unknown("the import was interrupted".to_owned()).into())
            }
            result => result.map(|()| CrlOutcome { issuer: job.config.issuer, ..outcome }),
        }
    }

    async fn import_urls(&self, job: &mut CrlJob, outcome: &mut CrlOutcome) -> Result<(), Error> {
        let full = match job.config.url.clone() {
            Some(url) => self.import_url(job, &url, outcome).await,
            None => Ok(()),
        };
        let Some(url) = job.config.delta_url.clone().or(outcome.delta_url.take()) else { return full };
        if !crl::is_http(&url) {
            outcome.warnings.push(format!("the delta CRL at {url} is not followed; set an HTTP delta URL"));
        } else if job.dry_run && outcome.reports.iter().any(|report| !report.is_unchanged) {
            outcome
                .warnings
                .push("the delta CRL is not counted, because it needs the new full CRL".to_owned());
        } else if full.is_ok() || job.stored.as_ref() == Some(&job.config) {
            // Even if the full CRL failed, the delta may extend the one that is stored.
            return full.and(self.import_url(job, &url, outcome).await);
        }
        full
    }

    async fn import_url(&self, job: &mut CrlJob, url: &str, outcome: &mut CrlOutcome) -> Result<(), Error> {
        let imported = match self.download(self.http_client(job).await?, url, &job.tenant).await {
            Ok(file) => self.import(job, file, outcome).await,
            Err(error) => Err(Error::Precondition(error.to_string())),
        };
        // The error is logged and audited, and a query may contain a token.
        let url = url.split('?').next().unwrap_or_default();
        imported.map_err(|error| {
            if is_rejection(&error) { Error::Precondition(format!("{url}: {error}")) } else { error }
        })
    }

    /// Returns a client for small CRLs. It also trusts the tenant's CAs, which often certify their own servers.
    async fn http_client(&self, job: &CrlJob) -> Result<HttpClient, Error> {
        let reader = self.cluster.state.read().await?;
        let tenant = job.tenant.clone();
        let allowed = query::setting(&reader, &OUTBOUND_ALLOW, None)?.parse().map_err(Error::Precondition)?;
        let mut roots = run_blocking(move || Ok(plan::known_issuers(&reader, &tenant)?)).await?;
        roots.extend(Some(job.config.issuer.clone()).filter(|issuer| !issuer.is_empty()));
        Ok(HttpClient { allowed, roots, body_bytes_max: SMALL_BYTES_MAX, timeout: SMALL_TIMEOUT })
    }

    /// A large CRL is requested again once there is memory for it, so that no server waits for that.
    async fn download(
        &self,
        client: HttpClient,
        url: &str,
        tenant: &TenantName,
    ) -> Result<CrlFile, HttpError> {
        match client.get(url).await {
            Err(HttpError::TooLarge(_)) => {}
            small => return Ok(CrlFile { content: small?.into(), permit: None }),
        }
        let permit = Some(self.acquire(&self.large, tenant).await);
        let large =
            HttpClient { body_bytes_max: CRL_BYTES_MAX, timeout: LARGE_TIMEOUT, ..client }.get(url).await;
        if let Err(HttpError::TooLarge(_)) = large {
            self.cluster.state.counts.limit(LimitKind::CrlBytes, 1);
        }
        Ok(CrlFile { content: large?.into(), permit })
    }

    async fn import(&self, job: &mut CrlJob, file: CrlFile, outcome: &mut CrlOutcome) -> Result<(), Error> {
        let imported = self.verify_and_import(job, file, outcome).boxed().await;
        if let Err(Error::Refused(Refusal::Limit { name, .. })) = &imported {
            self.cluster.state.counts.state_limit(name);
        }
        imported
    }

    async fn verify_and_import(
        &self,
        job: &mut CrlJob,
        file: CrlFile,
        outcome: &mut CrlOutcome,
    ) -> Result<(), Error> {
        let CrlFile { content, permit: _permit } = file;
        let VerifiedCrl { list, issuer, delta_url, skipped, scope } = self.verify(job, content).await?;
        job.config.issuer = issuer;
        outcome.delta_url = delta_url;
        outcome.warnings.extend(warnings(
            list.header(),
            &job.config,
            skipped,
            self.cluster.state.clock.now(),
        ));
        let config = Some(job.config.clone());
        let list = Arc::new(list);
        let trial = CrlImport::new(&job.tenant, &job.name, Arc::clone(&list));
        if job.dry_run {
            let (reader, at) = self.cluster.read_for_crl().await?;
            let (report, changes) = run_blocking(move || Ok(trial.dry_run(&reader, at, config)?)).await?;
            outcome.reports.push(report);
            outcome.changes.extend(changes);
            return self.check_coverage(job, list, scope, outcome).await;
        }
        if job.stored.is_none() {
            // A refused CRL must not leave an empty source behind, which would block first use.
            let (reader, at) = self.cluster.read_for_crl().await?;
            run_blocking(move || Ok(trial.check(&reader, at, config)?)).await?;
        }
        outcome.has_begun = true;
        // The importer needs the issuer. Other changes wait until it has accepted the CRL.
        if job.stored.as_ref().is_none_or(|stored| stored.issuer != job.config.issuer) {
            self.store_config(job).await?;
        }
        let import =
            CrlImport::new(&job.tenant, &job.name, Arc::clone(&list)).unless_changed_since(job.configured);
        let report = self.cluster.import_crl(&job.actor, import).await?;
        if !report.is_unchanged {
            let CrlImportReport { entries, revoked, held, released, .. } = report;
            info!(tenant = %job.tenant, source = %job.name, entries, revoked, held, released, "imported a CRL");
        }
        self.store_config(job).await?;
        let revision = report.revision.max(job.configured.unwrap_or_default());
        outcome.reports.push(CrlImportReport { revision, ..report });
        self.store_scope(job, scope.clone()).await?;
        if report.is_unchanged && job.actor == ACTOR {
            return Ok(());
        }
        self.check_coverage(job, list, scope, outcome).await
    }

    async fn store_scope(&self, job: &CrlJob, scope: Option<CrlScope>) -> Result<(), Error> {
        let state = &self.cluster.state;
        let Some(scope) = scope else { return Ok(()) };
        let source = query::crls::source(&state.read().await?, &job.tenant, &job.name)?;
        if source.is_some_and(|source| source.lacks_scope(&scope)) {
            self.cluster
                .propose(&job.actor, CrlStep::DescribeScope { scope }.on(&job.tenant, &job.name))
                .await??;
        }
        Ok(())
    }

    /// Warns of certificates that the CRL seems to cover, but does not. A poll has no caller, so it logs them.
    async fn check_coverage(
        &self,
        job: &CrlJob,
        list: Arc<RevocationList>,
        scope: Option<CrlScope>,
        outcome: &mut CrlOutcome,
    ) -> Result<(), Error> {
        let reader = self.cluster.state.read().await?;
        let now = self.cluster.state.clock.now();
        let tenant = job.tenant.clone();
        let name = job.name.clone();
        let config = job.config.clone();
        let find = move || Ok(plan::import_warnings(&reader, &tenant, &name, &config, &list, scope, now)?);
        for warning in run_blocking(find).await? {
            if job.actor == ACTOR {
                warn!(tenant = %job.tenant, source = %job.name, warning, "an imported CRL needs attention");
            } else if !outcome.warnings.contains(&warning) {
                outcome.warnings.push(warning);
            }
        }
        Ok(())
    }

    async fn verify(&self, job: &CrlJob, content: Bytes) -> Result<VerifiedCrl, Error> {
        let state = &self.cluster.state;
        state.counts.limit(LimitKind::CrlBytes, usize::from(content.len() > CRL_BYTES_MAX));
        let reader = state.read().await?;
        let now = state.clock.now();
        let tenant = job.tenant.clone();
        let issuer = job.config.issuer.clone();
        run_blocking(move || {
            let rejected = |error: CrlError| Error::Precondition(error.to_string());
            let der = crl::decode(&content).map_err(rejected)?;
            let crl = UnverifiedCrl::from_der(&der).map_err(rejected)?;
            if issuer.is_empty() {
                return crl.verify_with_any(&plan::known_issuers(&reader, &tenant)?, now).map_err(rejected);
            }
            crl.verify(&issuer, now).map_err(rejected)
        })
        .await
    }

    async fn store_config(&self, job: &mut CrlJob) -> Result<(), Error> {
        if job.stored.as_ref() != Some(&job.config) {
            let step = CrlStep::Configure { config: job.config.clone() };
            let done = self.propose_if_unchanged(job, step).await?;
            let source = query::crls::source(&self.cluster.state.read().await?, &job.tenant, &job.name)?;
            // A change after this job's own must still fail the job.
            job.configured = Some(source.map_or(done, |source| source.configured().min(done)));
            job.stored = Some(job.config.clone());
        }
        Ok(())
    }

    async fn propose_if_unchanged(&self, job: &CrlJob, step: CrlStep) -> Result<Revision, Error> {
        let CrlJob { actor, tenant, name, configured, .. } = job;
        let step = plan::if_unchanged(&self.cluster.state.read().await?, tenant, name, *configured, step)?;
        Ok(self.cluster.propose(actor, step.on(tenant, name)).await??.revision)
    }

    /// Counts a result, and stores it in the source if it differs from the previous one.
    async fn record(&self, job: &CrlJob, error: Option<&Error>) -> Result<(), Error> {
        let CrlJob { tenant, name, .. } = job;
        let metrics = &self.cluster.state.counts.crls;
        let counter = if error.is_some() { &metrics.failures } else { &metrics.loads };
        counter.inc();
        if let Some(error) = error.filter(|error| !is_rejection(error)) {
            info!(%tenant, source = %name, %error, "the import of a CRL was interrupted");
            return Ok(());
        }
        let problem = error.map(ToString::to_string);
        let problem = problem.map(|text| text[..text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX)].to_owned());
        let source = query::crls::source(&self.cluster.state.read().await?, tenant, name)?;
        // The result says nothing about a source with another configuration.
        let Some(source) = source
            .filter(|source| source.config == job.config && Some(source.configured()) == job.configured)
        else {
            return Ok(());
        };
        if source.failure.map(|failure| failure.problem) == problem {
            return Ok(());
        }
        if let Some(problem) = &problem {
            warn!(%tenant, source = %name, problem, "cannot load a CRL; the previous one stays in force");
        }
        self.propose_if_unchanged(job, CrlStep::RecordFailure { problem }).await.map(drop)
    }

    async fn acquire(&self, slots: &SharedSlots, tenant: &TenantName) -> Slot {
        slots
            .acquire_noting_wait(Some(tenant.clone()), 1, || _ = self.cluster.state.counts.crls.waits.inc())
            .await
    }
}

/// Whether the CRL or its server is at fault, and not the cluster.
fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Precondition(_) | Error::Refused(_))
}

fn warnings(
    header: &CrlHeader,
    config: &CrlSourceConfig,
    skipped: u64,
    now: Millis,
) -> impl Iterator<Item = String> {
    let expired = header.next_update.filter(|due| *due < now);
    let expired = expired.map(|due| {
        let lockout = match config.locks_out(due, now) {
            true => {
                "; the lockout therefore suspends every certificate below its issuer, which the counts omit"
            }
            false => "",
        };
        format!("the CRL is stale: its successor was due at {due}{lockout}")
    });
    expired.into_iter().chain((skipped > 0).then(|| {
        format!(
            "{skipped} of the serial numbers are empty or longer than 20 bytes, and were skipped; certificates \
             with such numbers are always rejected"
        )
    }))
}
