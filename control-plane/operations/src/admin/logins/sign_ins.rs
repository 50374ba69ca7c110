//! Console sign-in.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use revoq_api::{AdminAction, AuthenticatedCaller, BrowserSession};
use revoq_credentials::{Fingerprint, Shown};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::sso::SsoStep;
use revoq_state::{Operation, SignInStep, query};
use zeroize::Zeroizing;

use crate::access::browser_fingerprint;
use crate::admin::AdminOperations;

/// The lifetime of a sign-in link.
const LINK_TTL_MS: u64 = 60_000;
/// The maximum lifetime of a console session.
pub(super) const SIGN_IN_TTL_MS: u64 = 8 * 3_600_000;
const SECRET_BYTES: usize = 32;

impl AdminOperations {
    /// Creates a single-use link that signs a browser in as the caller. The sign-in is valid only as long as
    /// the caller's certificate, so API tokens cannot use this.
    pub(crate) async fn sign_in(&self, _: v1::SignInRequest) -> Result<v1::SignInResponse, Error> {
        let caller = self.caller();
        let address = self.console.get().ok_or_else(|| {
            Error::Precondition(
                "this replica serves no console: set `web_listen` in its configuration".to_owned(),
            )
        })?;
        let permit = self.permit(AdminAction::SignIn)?;
        let AuthenticatedCaller::Administrator { name, fingerprint, .. } = caller else {
            return Err(Error::Precondition(format!(
                "{caller} is not an administrator; create one with `revoqctl administrator issue`"
            )));
        };
        let administrator = query::administrator_by_fingerprint(&self.read(permit).await?, fingerprint)?;
        let administrator = administrator.filter(|one| one.shows != Some(Shown::Token)).ok_or_else(|| {
            Error::Precondition(format!("{name} is an API token; console sign-in requires a certificate"))
        })?;
        let (secret, link) = self.new_secret()?;
        let not_after = self.now().plus(LINK_TTL_MS);
        let step = SignInStep::Offer { link, certificate: administrator.fingerprint, not_after };
        let revision = self.change(permit, Operation::SignIn { step }).await?.revision;
        let link = format!("{address}/sign-in#{}.{revision}", secret.as_str());
        Ok(v1::SignInResponse { link, not_after_ms: not_after.0 })
    }

    /// Exchanges a sign-in link for a cookie. `link` comes from the replicated state, so invalid links cannot
    /// fill the log.
    pub(crate) async fn redeem_link(&self, link: &BrowserSession) -> Result<Zeroizing<String>, Error> {
        let (secret, cookie) = self.new_secret()?;
        let not_after = self.now().plus(SIGN_IN_TTL_MS);
        let step = SignInStep::Redeem { link: link.fingerprint, cookie, not_after };
        let outcome = self.cluster.propose(&link.caller.to_string(), Operation::SignIn { step }).await??;
        Ok(Zeroizing::new(format!("{}.{}", secret.as_str(), outcome.revision)))
    }

    /// Signs a browser out.
    pub(crate) async fn end_sign_in(&self, browser: &BrowserSession) -> Result<(), Error> {
        let operation = match browser.caller {
            AuthenticatedCaller::Person { session, .. } => Operation::Sso(SsoStep::SignOut(session)),
            _ => Operation::SignIn { step: SignInStep::End { cookie: browser.fingerprint } },
        };
        self.cluster.propose(&browser.caller.to_string(), operation).await??;
        Ok(())
    }

    pub(super) fn new_secret(&self) -> Result<(Zeroizing<String>, Fingerprint), Error> {
        let mut bytes = Zeroizing::new([0; SECRET_BYTES]);
        aws_lc_rs::rand::fill(bytes.as_mut()).map_err(|_| Error::Randomness)?;
        let text = Zeroizing::new(BASE64_URL_SAFE_NO_PAD.encode(bytes.as_ref()));
        let fingerprint = browser_fingerprint(&self.key_encryption_key, &text);
        Ok((text, fingerprint))
    }
}
