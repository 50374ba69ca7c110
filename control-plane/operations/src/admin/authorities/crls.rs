//! CRL sources, which follow the revocations of external authorities.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use revoq_api::AdminAction;
use revoq_credentials::settings::format_duration;
use revoq_credentials::{Millis, Refusal, Revision, pem, x509};
use revoq_integrations::outbound::parse_url;
use revoq_proto::convert::parse;
use revoq_proto::{input, v1};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::crl_sources::{CrlJob, CrlOutcome, default_config, problems};
use revoq_state::crl_import::CrlImportReport;
use revoq_state::formats::format_4;
use revoq_state::revocation::crl::{CrlHeader, CrlSource, CrlSourceConfig, CrlStep};
use revoq_state::{Operation, plan, query};

use crate::access::AuthorizationProof;
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::pipeline::{Cuts, Plan};
use crate::admin::{AdminOperations, DAY_MS, YEAR_MS, changed, ensure_tenant_exists};

const INTERVAL_MS: RangeInclusive<u64> = 1_000..=7 * DAY_MS;
const LOCKOUT_AFTER_MS: RangeInclusive<u64> = 1_000..=YEAR_MS;

impl AdminOperations {
    pub(crate) async fn import_crl(
        &self,
        request: v1::ImportCrlRequest,
    ) -> Result<v1::CrlImportResponse, Error> {
        let v1::ImportCrlRequest { tenant, name, crl, issuer, dry_run } = request;
        let (permit, mut job) = self.crl_job(AdminAction::ImportCrl, &tenant, &name, dry_run).await?;
        set_issuer(&mut job.config, &issuer)?;
        // It shares its buffer with the CRL, which is freed before the import.
        drop(issuer);
        self.load_crls(permit, job, Some(crl)).await
    }

    pub(crate) async fn configure_crl_source(
        &self,
        request: v1::ConfigureCrlSourceRequest,
    ) -> Result<v1::CrlImportResponse, Error> {
        let v1::ConfigureCrlSourceRequest { tenant, name, dry_run, .. } = &request;
        let (permit, mut job) = self.crl_job(AdminAction::ConfigureCrlSource, tenant, name, *dry_run).await?;
        update_config(&mut job.config, &request)?;
        if needs_download(&job) {
            if !job.dry_run {
                self.count_changes(permit, 1).await?;
            }
            return self.load_crls(permit, job, None).await;
        }
        if job.config.issuer.is_empty() {
            return Err(not_found(&job));
        }
        let reader = self.read(permit).await?;
        let entries =
            query::crls::source(&reader, &job.tenant, &job.name)?.map_or(0, |source| source.entries);
        let step = CrlStep::Configure { config: job.config };
        let operation = plan::if_unchanged(&reader, &job.tenant, &job.name, job.configured, step)?
            .on(&job.tenant, &job.name);
        let revision = self.execute(permit, Plan::of([operation]), job.dry_run).await?.outcome.revision.0;
        Ok(v1::CrlImportResponse { revision, entries, ..Default::default() })
    }

    pub(crate) async fn refresh_crl_source(
        &self,
        request: v1::RefreshCrlSourceRequest,
    ) -> Result<v1::CrlImportResponse, Error> {
        let v1::RefreshCrlSourceRequest { tenant, name, dry_run } = request;
        let (permit, job) = self.crl_job(AdminAction::RefreshCrlSource, &tenant, &name, dry_run).await?;
        match &job.stored {
            None => Err(not_found(&job)),
            Some(CrlSourceConfig { url: None, delta_url: None, .. }) => Err(Error::Precondition(format!(
                "CRL source {tenant}/{name} has no URL; import a file instead"
            ))),
            Some(_) => self.load_crls(permit, job, None).await,
        }
    }

    pub(crate) async fn list_crl_sources(
        &self,
        request: v1::ListCrlSourcesRequest,
    ) -> Result<v1::ListCrlSourcesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_in(AdminAction::ListCrlSources, &tenant).await?;
        let now = self.now();
        run_blocking(move || {
            ensure_tenant_exists(&reader, &tenant)?;
            let sources = query::crls::sources(&reader, Some(&tenant))?;
            let gaps = plan::coverage_gaps(&reader, &sources, now)?;
            Ok(v1::ListCrlSourcesResponse {
                sources: sources
                    .into_iter()
                    .map(|source| to_source(gaps.contains_key(&source.name), source, now))
                    .collect(),
                uncovered_issuers: plan::uncovered_issuers(&reader, &tenant)?,
                discovery: query::crl_discovery_tenants(&reader)?.contains(&tenant),
                revision: reader.applied(),
            })
        })
        .await
    }

    pub(crate) async fn reset_crl_source(
        &self,
        request: v1::CrlSourceName,
    ) -> Result<v1::ChangeResponse, Error> {
        self.change_crl_source(AdminAction::ResetCrlSource, request, CrlStep::Reset {}).await
    }

    pub(crate) async fn remove_crl_source(
        &self,
        request: v1::CrlSourceName,
    ) -> Result<v1::ChangeResponse, Error> {
        self.change_crl_source(AdminAction::RemoveCrlSource, request, CrlStep::Remove {}).await
    }

    pub(crate) async fn set_crl_discovery(
        &self,
        request: v1::SetCrlDiscoveryRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::SetCrlDiscovery, &tenant)?;
        self.change(permit, Operation::SetCrlDiscovery { tenant, enabled: request.enabled })
            .await
            .map(changed)
    }

    async fn change_crl_source(
        &self,
        action: AdminAction,
        source: v1::CrlSourceName,
        step: CrlStep,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &source.tenant)?;
        let name = parse("name", &source.name)?;
        let permit = self.permit_in(action, &tenant)?;
        self.change(permit, step.on(&tenant, &name)).await.map(changed)
    }

    /// Authorizes an action, and returns a job with the source's current configuration.
    async fn crl_job(
        &self,
        action: AdminAction,
        tenant: &str,
        name: &str,
        dry_run: bool,
    ) -> Result<(AuthorizationProof<'_>, CrlJob), Error> {
        let tenant = parse("tenant", tenant)?;
        let name = parse("name", name)?;
        let permit = self.permit_in(action, &tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let source = query::crls::source(&reader, &tenant, &name)?;
        let (configured, stored) = source.map(|source| (source.configured(), source.config)).unzip();
        let config = stored.clone().unwrap_or_else(default_config);
        Ok((
            permit,
            CrlJob { actor: self.caller().to_string(), tenant, name, stored, configured, config, dry_run },
        ))
    }

    async fn load_crls(
        &self,
        permit: AuthorizationProof<'_>,
        job: CrlJob,
        file: Option<Bytes>,
    ) -> Result<v1::CrlImportResponse, Error> {
        let dry_run = job.dry_run;
        let tenant = job.tenant.clone();
        let CrlOutcome { reports, changes, warnings, issuer, .. } =
            self.crls.load_for_request(job, file).await?;
        let mut response = v1::CrlImportResponse { warnings, ..totals(&reports) };
        if permit.caller().bound_to().is_none() {
            let reader = self.state.stale_read()?;
            let now = self.now();
            let others =
                run_blocking(move || Ok(plan::unreached_tenants(&reader, &tenant, &issuer, now)?)).await?;
            response.warnings.extend((!others.is_empty()).then(|| {
                format!(
                    "a CRL applies only in its own tenant, and these have certificates of its issuer too: {}. Repeat the \
                     command with --tenant and --issuer for each",
                    format_truncated_list(others.iter())
                )
            }));
        }
        if dry_run {
            let mut cuts = Cuts::default();
            cuts.add(&self.read(permit).await?, &changes)?;
            response.warnings.extend(cuts.warning());
            response.revision = 0;
            response.sessions = self.count_for_dry_run(permit, cuts, &mut response.warnings).await;
        } else {
            self.request.committed.set();
            // A repeat has the revision of the first import.
            if format_4::needs_repeat(&self.state.stale_read()?, None, Revision(response.revision))? {
                response.revision = self.covering_revision(permit).await?.0;
            }
        }
        Ok(response)
    }
}

/// A change of other options needs no download, so that a lockout can be lifted while the server is down. A
/// request that changes nothing does, because it may repeat one whose import was interrupted.
fn needs_download(CrlJob { stored, config, .. }: &CrlJob) -> bool {
    let is_new_or_repeated = stored.as_ref().is_none_or(|stored| {
        stored == config || stored.url != config.url || stored.delta_url != config.delta_url
    });
    is_new_or_repeated && (config.url.is_some() || config.delta_url.is_some())
}

fn not_found(job: &CrlJob) -> Error {
    Error::NotFound { what: "CRL source".into(), value: format!("{}/{}", job.tenant, job.name) }
}

pub(crate) fn update_config(
    config: &mut CrlSourceConfig,
    request: &v1::ConfigureCrlSourceRequest,
) -> Result<(), Error> {
    if let Some(text) = &request.url {
        config.url = url("url", text)?;
    }
    if let Some(text) = &request.delta_url {
        config.delta_url = url("delta_url", text)?;
    }
    if let Some(ms) = request.interval_ms {
        config.interval_ms = within("interval", ms, INTERVAL_MS)?;
    }
    if let Some(ms) = request.lockout_after_ms {
        config.lockout_after_ms =
            (ms > 0).then(|| within("lockout_after", ms, LOCKOUT_AFTER_MS)).transpose()?;
    }
    set_issuer(config, &request.issuer)
}

/// An empty file leaves the issuer unchanged.
fn set_issuer(config: &mut CrlSourceConfig, file: &[u8]) -> Result<(), Error> {
    let invalid = |remedy: String| Error::invalid("issuer", "certificate", remedy);
    if !file.is_empty() {
        let file = input::take(file).map_err(|error| invalid(error.to_string()))?;
        let der = pem::der_or_pem("issuer", pem::CERTIFICATE, &file);
        config.issuer = der.map_err(|error| invalid(error.to_string()))?;
        x509::parse(&config.issuer).map_err(Refusal::from)?;
    }
    Ok(())
}

pub(crate) fn url(field: &'static str, text: &str) -> Result<Option<String>, Error> {
    let without_password = text.rsplit('@').next().unwrap_or_default();
    let parsed = (!text.is_empty()).then(|| parse_url(text).map(String::from)).transpose();
    parsed.map_err(|error| Error::invalid(field, without_password, error.to_string()))
}

pub(crate) fn within(field: &'static str, ms: u64, range: RangeInclusive<u64>) -> Result<u64, Error> {
    if range.contains(&ms) {
        return Ok(ms);
    }
    let [given, least, most] =
        [ms, *range.start(), *range.end()].map(Duration::from_millis).map(format_duration);
    Err(Error::invalid(field, given, format!("use {least} to {most}")))
}

fn totals(reports: &[CrlImportReport]) -> v1::CrlImportResponse {
    let sum = |of: fn(&CrlImportReport) -> u64| reports.iter().map(of).sum();
    v1::CrlImportResponse {
        revision: reports.iter().map(|report| report.revision.0).max().unwrap_or_default(),
        entries: reports.last().map_or(0, |report| report.entries),
        added: sum(|report| report.added),
        removed: sum(|report| report.removed),
        revoked: sum(|report| report.revoked),
        held: sum(|report| report.held),
        released: sum(|report| report.released),
        issuers: sum(|report| report.issuers),
        ..Default::default()
    }
}

fn to_source(has_gap: bool, source: CrlSource, now: Millis) -> v1::CrlSource {
    let problems = problems(&source, has_gap, now);
    let CrlSource { config, full, delta, failure, imported, .. } = source;
    let number = |header: Option<CrlHeader>| Some(header?.number?.to_string());
    v1::CrlSource {
        tenant: source.tenant.to_string(),
        name: source.name.to_string(),
        issuer: x509::parse(&config.issuer).map_or_default(|issuer| issuer.subject_text),
        url: config.url.unwrap_or_default(),
        delta_url: config.delta_url.unwrap_or_default(),
        interval_ms: config.interval_ms,
        lockout_after_ms: config.lockout_after_ms.unwrap_or_default(),
        discovered: config.is_discovered,
        number: number(full).unwrap_or_default(),
        delta_number: number(delta).unwrap_or_default(),
        this_update_ms: full
            .iter()
            .chain(&delta)
            .map(|header| header.this_update.0)
            .max()
            .unwrap_or_default(),
        next_update_ms: source.next_update.map_or(0, |time| time.0),
        imported_ms: imported.map_or(0, |(_, time)| time.0),
        revision: imported.map_or(0, |(revision, _)| revision.0),
        entries: source.entries,
        problems,
        failing_since_ms: failure.as_ref().map_or(0, |failure| failure.since.0),
        error: failure.map_or_default(|failure| failure.problem),
    }
}
