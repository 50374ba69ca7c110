//! Signs a browser in through the identity provider.
//!
//! An attempt exists only as the cookie `SECRET:EXPIRY:TENANT`. Changing any part of it changes the state, the nonce
//! and the PKCE verifier. Nothing is proposed or audited until the provider has authenticated a person.

use std::net::IpAddr;

use async_trait::async_trait;
use revoq_api::{
    ApiError, SSO_ATTEMPT_TTL_S, SSO_WHOLE_CLUSTER, SsoBackend, SsoCallback, SsoOutcome, person_actor,
    shortened,
};
use revoq_credentials::{Refusal, TenantName};
use revoq_integrations::sso::{AuthenticatedPerson, RelyingParty, SignInAttempt, describe_error};
use revoq_proto::convert::parse_optional;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_replica::counts::LimitKind;
use revoq_state::sso::{SsoProvider, SsoSession, SsoStep};
use revoq_state::{Operation, query};
use zeroize::Zeroizing;

use super::expect_provider;
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::logins::sign_ins::SIGN_IN_TTL_MS;

#[async_trait]
impl SsoBackend for AdminOperations {
    fn sso_console_url(&self) -> Option<String> {
        Some(query::sso_provider(&self.state.stale_read().ok()?).ok()??.console_url)
    }

    async fn start_sso(&self, tenant: &str) -> Result<(String, Zeroizing<String>), ApiError> {
        if tenant != SSO_WHOLE_CLUSTER {
            parse_optional::<TenantName>("tenant", tenant)?;
        }
        let party = self.relying_party().await?;
        let (secret, _) = self.new_secret()?;
        let expiry = self.now().plus(SSO_ATTEMPT_TTL_S * 1_000).0;
        let cookie = Zeroizing::new(format!("{}:{expiry}:{tenant}", secret.as_str()));
        let attempt = SignInAttempt::of(&cookie, &party.provider, &self.key_encryption_key);
        Ok((party.authorization_url(attempt).map_err(Error::from)?, cookie))
    }

    async fn finish_sso(
        &self,
        cookie: &str,
        callback: SsoCallback,
        source: IpAddr,
    ) -> Result<SsoOutcome, ApiError> {
        let party = self.relying_party().await?;
        let authenticated = Box::pin(self.authenticate_person(&party, cookie, callback, source)).await;
        let authenticated = authenticated.inspect_err(|_| self.access.metrics.refusal("unauthenticated"))?;
        let tenant = cookie.split(':').nth(2).unwrap_or_default();
        Ok(Box::pin(self.start_sso_session(&party.provider, authenticated, tenant)).await?)
    }
}

impl AdminOperations {
    async fn relying_party(&self) -> Result<RelyingParty, Error> {
        let reader = self.state.read().await?;
        if query::restored(&reader)?.is_some() {
            return Err(Error::Precondition(AWAITS_REPLAY.to_owned()));
        }
        Ok(RelyingParty::new(&reader, expect_provider(&reader)?)?)
    }

    async fn authenticate_person(
        &self,
        party: &RelyingParty,
        cookie: &str,
        callback: SsoCallback,
        source: IpAddr,
    ) -> Result<AuthenticatedPerson, Error> {
        let attempt = SignInAttempt::of(cookie, &party.provider, &self.key_encryption_key);
        let expiry: u64 = cookie.split(':').nth(1).and_then(|expiry| expiry.parse().ok()).unwrap_or(0);
        if !attempt.has_state(&callback.state) || expiry < self.now().0 {
            let text = "this sign-in has expired, or is not the latest one that this browser started";
            return Err(Error::Unauthenticated(text.to_owned()));
        }
        if callback.iss.is_some_and(|issuer| issuer != party.provider.issuer) {
            return Err(Error::Unauthenticated("the response is from another issuer".to_owned()));
        }
        if let Some(error) = callback.error {
            let text = describe_error(&error, callback.error_description.as_deref());
            return Err(Error::Unauthenticated(format!("the identity provider responded with {text}")));
        }
        let Some(_permit) = self.sso_exchanges.try_acquire(source) else {
            self.state.counts.limit(LimitKind::SsoExchanges, 1);
            return Err(Error::Unavailable(
                "too many sign-ins are waiting for the identity provider".to_owned(),
            ));
        };
        Ok(party.authenticate(callback.code, attempt, &self.key_encryption_key, self.now()).await?)
    }

    async fn start_sso_session(
        &self,
        provider: &SsoProvider,
        authenticated: AuthenticatedPerson,
        tenant: &str,
    ) -> Result<SsoOutcome, Error> {
        let reader = self.state.read().await?;
        let groups = authenticated.groups.clone();
        let mut roles = run_blocking(move || Ok(query::sso_roles(&reader, &groups)?)).await?;
        let chosen = roles
            .iter()
            .position(|one| one.tenant.as_ref().map_or(SSO_WHOLE_CLUSTER, TenantName::as_str) == tenant);
        let mapping = match (chosen, roles.len()) {
            (_, 0) => return Err(self.refuse_unmapped(authenticated)),
            (None, count) if count > 1 || !tenant.is_empty() => {
                return Ok(SsoOutcome::Choice(roles.into_iter().map(|one| (one.tenant, one.role)).collect()));
            }
            _ => roles.swap_remove(chosen.unwrap_or(0)),
        };
        let person = authenticated.person;
        let (secret, cookie) = self.new_secret()?;
        let used = self.now();
        let actor = person_actor(&person.name);
        let session = SsoSession { cookie, person, mapping, used, not_after: used.plus(SIGN_IN_TTL_MS) };
        let step = SsoStep::SignIn(session.into(), provider.fingerprint());
        let done = self.cluster.propose(&actor, Operation::Sso(step)).await?;
        if let Err(Refusal::Limit { name, .. }) = &done {
            self.state.counts.state_limit(name);
        }
        Ok(SsoOutcome::SignedIn(Zeroizing::new(format!("{}.{}", secret.as_str(), done?.revision))))
    }

    fn refuse_unmapped(
        &self,
        AuthenticatedPerson { person, groups, why_no_groups }: AuthenticatedPerson,
    ) -> Error {
        let cause = why_no_groups.unwrap_or_else(|| {
            format!(
                "none of these groups has a role in the cluster or an active tenant: {}",
                format_truncated_list(groups.iter().map(String::as_str).map(shortened))
            )
        });
        let text = format!(
            "no access for {}, because {cause}. Show this message to an administrator of the cluster",
            person.name
        );
        self.access.record_refusal(
            Some(person_actor(&person.name)),
            "console.sign-in",
            "permission_denied",
            &text,
        );
        Error::Forbidden(text)
    }
}
