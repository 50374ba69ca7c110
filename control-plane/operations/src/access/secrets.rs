//! Authenticates HTTP callers by a secret instead of a certificate. API clients send a token, and browsers a
//! sign-in link and then a cookie.

use std::time::Duration;

use revoq_api::{AuthenticatedCaller, BrowserSession};
use revoq_credentials::records::USE_RESOLUTION_MS;
use revoq_credentials::{Fingerprint, Shown};
use revoq_pki::Keyring;
use revoq_replica::Error;
use revoq_replica::cluster::ACTOR;
use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_rows::Reader;
use revoq_state::sso::{SsoMapping, SsoSession, SsoStep};
use revoq_state::{Operation, SignInStep, query};

use super::{AccessControl, check_tenant_active};

/// How long a replica waits to apply the revision at which a secret was stored.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

impl AccessControl {
    /// Authenticates an API client by its token.
    pub(crate) async fn by_token(&self, token: &str) -> Result<AuthenticatedCaller, Error> {
        let unknown = || self.unknown("the token is unknown, has expired or was removed");
        let fingerprint = self.fingerprint(token, api_token_fingerprint).await.ok_or_else(unknown)?;
        let reader = self.state.stale_read()?;
        let row = query::administrator_by_fingerprint(&reader, &fingerprint)?;
        let now = self.state.clock.now();
        let row = row.filter(|row| row.shows == Some(Shown::Token) && row.not_after >= now);
        self.accept_administrator(&reader, row.ok_or_else(unknown)?.into())
    }

    /// Authenticates a browser by its cookie or, with `is_link`, by an unused sign-in link.
    pub(crate) async fn by_browser(&self, secret: &str, is_link: bool) -> Result<BrowserSession, Error> {
        let unknown = || {
            self.unknown(match is_link {
                true => "this link was opened before, or has expired: run `revoqctl console` for a new one",
                false => "you are signed out",
            })
        };
        let fingerprint = self.fingerprint(secret, browser_fingerprint).await.ok_or_else(unknown)?;
        let reader = self.state.stale_read()?;
        let now = self.state.clock.now();
        if !is_link && let Some(found) = query::sso_session(&reader, &fingerprint, now)? {
            let SsoSession {
                cookie: session, person, mapping: SsoMapping { role, tenant, .. }, used, ..
            } = found;
            let person =
                AuthenticatedCaller::Person { name: person.name, session, role, tenant, requested: None };
            let caller = self.accept_administrator(&reader, person)?;
            return Ok(BrowserSession { caller, fingerprint, used: Some(used) });
        }
        let found = query::sign_in(&reader, &fingerprint)?;
        let found = found.filter(|found| found.used.is_none() == is_link && !found.has_ended(now));
        let sign_in = found.ok_or_else(unknown)?;
        let row = query::administrator_by_fingerprint(&reader, &sign_in.certificate)?;
        let caller = self.accept_administrator(
            &reader,
            row.filter(|row| row.not_after >= now).ok_or_else(unknown)?.into(),
        )?;
        Ok(BrowserSession { caller, fingerprint, used: sign_in.used })
    }

    /// Records activity in a browser, so that it stays signed in.
    pub(crate) fn record_activity(&self, browser: &BrowserSession) {
        let now = self.state.clock.now();
        if browser.used.is_none_or(|used| now < used.plus(USE_RESOLUTION_MS)) {
            return;
        }
        let cluster = self.cluster.clone();
        let cookie = browser.fingerprint;
        let operation = match browser.caller {
            AuthenticatedCaller::Person { .. } => Operation::Sso(SsoStep::Use(cookie)),
            _ => Operation::SignIn { step: SignInStep::Use { cookie } },
        };
        // Not awaited. If it fails, the next request retries.
        tokio::spawn(async move { cluster.propose(ACTOR, operation).await.map(|_| ()) });
    }

    /// Returns the fingerprint of the secret in `text`, which has the form `SECRET.REVISION`. A lagging
    /// replica first waits for that revision.
    async fn fingerprint(&self, text: &str, of: fn(&Keyring, &str) -> Fingerprint) -> Option<Fingerprint> {
        let (secret, revision) = text.rsplit_once('.')?;
        // The revision is untrusted. If it is not reached, the lookup simply uses the current state.
        let _ = self.state.group.wait_applied(revision.parse().ok()?, APPLY_TIMEOUT).await;
        Some(of(&self.key, secret))
    }

    fn accept_administrator(
        &self,
        reader: &dyn Reader,
        caller: AuthenticatedCaller,
    ) -> Result<AuthenticatedCaller, Error> {
        if query::restored(reader)?.is_some() {
            return Err(Error::Precondition(AWAITS_REPLAY.to_owned()));
        }
        check_tenant_active(reader, &caller).inspect_err(|_| self.metrics.refusal("permission_denied"))?;
        Ok(caller)
    }

    fn unknown(&self, text: &str) -> Error {
        self.metrics.refusal("unauthenticated");
        Error::Unauthenticated(text.to_owned())
    }
}

/// Returns the lookup key of an API token. It is a keyed hash, so it cannot equal the fingerprint of a
/// certificate, which is public.
pub(crate) fn api_token_fingerprint(key: &Keyring, token: &str) -> Fingerprint {
    Fingerprint(key.keyed_hash(b"revoq: access", token.as_bytes()))
}

/// Returns the lookup key of a browser's secret.
pub(crate) fn browser_fingerprint(key: &Keyring, secret: &str) -> Fingerprint {
    Fingerprint(key.keyed_hash(b"revoq: console", secret.as_bytes()))
}
