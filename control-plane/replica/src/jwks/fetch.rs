//! Driver: fetches one JWKS, and commits the result.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::login::jwt::{JwtIssuer, JwtIssuerConfig};
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_credentials::{JwtIssuerName, Refusal, TenantName, pem};
use revoq_integrations::outbound::{Authorization, HttpClient, HttpError};
use revoq_pki::jwks::{KeySet, parse_published};
use revoq_proto::v1;
use revoq_state::logins::JwtStep;
use revoq_state::query;
use tracing::{info, warn};

use super::JwksFetcher;
use crate::blocking::run_blocking;
use crate::cluster::ACTOR;
use crate::counts::LimitKind;
use crate::error::Error;
use crate::slots::Slot;

/// The maximum size of a JWKS. With a larger one, the issuer is `failing`.
const JWKS_BYTES_MAX: usize = 256 * 1_024; // limit: jwks
/// The time limit for a fetch.
const TIMEOUT: Duration = Duration::from_secs(10); // limit: jwks
/// How often a refresh starts again because the issuer changed during the fetch.
const RETRIES_MAX: usize = 2;

impl JwksFetcher {
    /// Waits until an API request may fetch. It must hold the permit meanwhile.
    pub async fn admit_request(&self, tenant: &TenantName) -> Slot {
        self.requests
            .acquire_noting_wait(Some(tenant.clone()), 1, || {
                self.cluster.state.counts.limit(LimitKind::JwksFetches, 1);
            })
            .await
    }

    /// Fetches and parses a JWKS, and changes nothing. The error is a `Precondition` unless the cluster is at
    /// fault.
    #[boxed]
    pub async fn fetch(&self, config: &JwtIssuerConfig) -> Result<KeySet, Error> {
        let no_url =
            || Error::Precondition("the JWT issuer has no JWKS URL; replace its keys instead".to_owned());
        let url = config.jwks_url.as_ref().ok_or_else(no_url)?;
        let counts = &self.cluster.state.counts;
        let header = Authorization::open(self.cluster.seal.as_ref(), config.sealed_authorization.as_deref())
            .map_err(Error::Precondition)?;
        let body = self.http_client(config).await?.get_authorized(url, header).await;
        counts.limit(LimitKind::JwksBytes, usize::from(matches!(body, Err(HttpError::TooLarge(_)))));
        let is_spiffe = config.is_spiffe();
        let set = match body {
            Ok(body) => run_blocking(move || Ok(parse_published(&body, is_spiffe)))
                .await?
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        counts.jwks.fetches.inc();
        counts.jwks.failures.inc_by(u64::from(set.is_err()));
        set.map_err(|cause| Error::Precondition(format!("cannot fetch the JWKS: {cause}")))
    }

    /// Updates an issuer's keys from its URL. A failure keeps the keys, and is stored with the issuer.
    #[boxed]
    pub async fn refresh(
        &self,
        actor: &str,
        tenant: &TenantName,
        name: &JwtIssuerName,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let mut retries = 0;
        loop {
            let issuer = self.read_issuer(tenant, name).await?;
            match Box::pin(self.try_refresh(actor, &issuer)).await {
                Err(Error::Refused(Refusal::Precondition { .. })) if retries < RETRIES_MAX => retries += 1,
                result => return result,
            }
        }
    }

    async fn try_refresh(&self, actor: &str, issuer: &JwtIssuer) -> Result<v1::JwtChangeResponse, Error> {
        let JwtIssuer { tenant, name, config, .. } = issuer;
        let fetched = self.fetch(config).await;
        let current = self.read_issuer(tenant, name).await?;
        // A failure says nothing about an issuer that has changed since.
        if let Err(Error::Precondition(problem)) = &fetched
            && config.jwks_url.is_some()
            && current.revision == issuer.revision
            && current.problem.as_ref() != Some(problem)
        {
            warn!(%tenant, issuer = %name, problem, "cannot refresh a JWT issuer; its keys stay in force");
            let step = JwtStep::FetchFailed { problem: problem.clone(), expected: Some(issuer.revision) };
            self.cluster.propose(actor, step.on(tenant, name)).await??;
        }
        let KeySet { keys, skipped: warnings } = fetched?;
        let changed = !current.has_keys(&keys);
        let mut revision = current.revision;
        // An administrator's refresh is always committed, so that no poll that began earlier can undo it.
        if changed || current.problem.is_some() || actor != ACTOR {
            let step = JwtStep::Fetched { keys, expected: Some(issuer.revision) };
            revision = self.cluster.propose(actor, step.on(tenant, name)).await??.revision;
            info!(%tenant, issuer = %name, changed, ?warnings, "refreshed the keys of a JWT issuer");
        }
        Ok(v1::JwtChangeResponse { revision: revision.0, changed, warnings, sessions: Vec::new() })
    }

    async fn read_issuer(&self, tenant: &TenantName, name: &JwtIssuerName) -> Result<JwtIssuer, Error> {
        let issuer = query::jwt::issuer(&self.cluster.state.read().await?, tenant, name)?;
        issuer.ok_or_else(|| Error::NotFound { what: "JWT issuer".into(), value: format!("{tenant}/{name}") })
    }

    /// Unlike the client for CRLs, this one does not trust device authorities, because a JWKS is not signed.
    async fn http_client(&self, config: &JwtIssuerConfig) -> Result<HttpClient, Error> {
        let reader = self.cluster.state.read().await?;
        let allowed = query::setting(&reader, &OUTBOUND_ALLOW, None)?.parse().map_err(Error::Precondition)?;
        let roots =
            config.ca_certificates.as_ref().map(|text| pem::decode_all("jwks_ca", pem::CERTIFICATE, text));
        let roots = roots.transpose()?.unwrap_or_default();
        Ok(HttpClient { allowed, roots, body_bytes_max: JWKS_BYTES_MAX, timeout: TIMEOUT })
    }
}
