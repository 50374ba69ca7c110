//! Cached lookups of the User Name in CONNECT, which either has a password or is itself a token.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoq_credentials::{DeviceName, Fingerprint, Millis, Password, QualifiedDevice, TenantName, Username};
use revoq_overload::Share;
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;

use super::passwords::stored_password;
use super::{CACHE_TTL_MS, CredentialLookupClient, Found, LookupError, Query, StoredPassword};

/// The maximum length of `tenant/username`, in bytes. Tokens are no longer than this.
const TEXT_MAX: usize = TenantName::LENGTH_MAX + 1 + Username::LENGTH_MAX;

/// The result of looking up the User Name in CONNECT.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UsernameLookupResult {
    /// The username has a password.
    Password(StoredPassword),
    /// The username is a token.
    Token(StoredToken),
    /// The username has no password and is not a token.
    Unknown,
}

impl UsernameLookupResult {
    /// Returns the device that owns the password or token.
    pub(crate) fn device(&self) -> Option<QualifiedDevice> {
        match self {
            UsernameLookupResult::Password(known) => Some(QualifiedDevice::new(&known.tenant, &known.device)),
            UsernameLookupResult::Token(known) => Some(QualifiedDevice::new(&known.tenant, &known.device)),
            UsernameLookupResult::Unknown => None,
        }
    }
}

/// A cached result, with a counter that detects when it is stale. Events identify tokens by a hash that only
/// replicas can compute, so events cannot invalidate an entry by its cache key.
#[derive(Clone)]
pub(super) struct CachedUsername {
    user: Arc<UsernameLookupResult>,
    /// The counter's value when the result was cached. For a token, this is the generation of its
    /// fingerprint. For an unknown username, it is the total number of events so far.
    changes: u64,
}

/// A token that is registered in the control plane, regardless of its state. The view decides whether it is
/// denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredToken {
    pub(crate) tenant: TenantName,
    pub(crate) device: DeviceName,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) not_after: Option<Millis>,
}

impl CredentialLookupClient {
    /// Looks up a username. `home` is the tenant to use if the username specifies none. `now` is boot time.
    pub(crate) async fn find_user(
        &self,
        default_tenant: &TenantName,
        username: &str,
        now: u64,
    ) -> Result<Arc<UsernameLookupResult>, LookupError> {
        if username.len() > TEXT_MAX {
            return Ok(Arc::new(UsernameLookupResult::Unknown));
        }
        let key = key(default_tenant, username);
        if let Some(cached) =
            self.users.find(&key, now).filter(|cached| self.changes_of(&cached.user) == cached.changes)
        {
            return Ok(cached.user);
        }
        let generation = self.users.generation(&key);
        let changes = self.changes.load(Ordering::SeqCst);
        let user = Arc::new(self.fetch_user(default_tenant, username).await?);
        let cached = CachedUsername { user: user.clone(), changes: self.changes_of(&user) };
        let is_overtaken = self.changes.load(Ordering::SeqCst) != changes;
        let share = Share::of(match &*user {
            UsernameLookupResult::Password(password) => Some(&password.tenant),
            UsernameLookupResult::Token(token) => Some(&token.tenant),
            UsernameLookupResult::Unknown => None,
        });
        match *user {
            // An event during the lookup may have concerned this username, without having its key.
            UsernameLookupResult::Token(_) | UsernameLookupResult::Unknown if is_overtaken => {}
            UsernameLookupResult::Unknown => self.users.insert_negative(key, share, cached, now, generation),
            _ => self.users.insert(key, share, cached, now.saturating_add(CACHE_TTL_MS), generation),
        }
        Ok(user)
    }

    fn changes_of(&self, user: &UsernameLookupResult) -> u64 {
        match user {
            // Events invalidate a password directly, by its cache key.
            UsernameLookupResult::Password(_) => 0,
            UsernameLookupResult::Token(token) => self.users.generation(&token.fingerprint),
            UsernameLookupResult::Unknown => self.changes.load(Ordering::SeqCst),
        }
    }

    async fn fetch_user(
        &self,
        default_tenant: &TenantName,
        username: &str,
    ) -> Result<UsernameLookupResult, LookupError> {
        let request =
            v1::LookUpUserRequest { tenant: default_tenant.to_string(), username: username.to_owned() };
        let decode = |found| if let Found::User(response) = found { decode(response) } else { None };
        let named = Username::within(username, default_tenant.clone()).map(|(tenant, _)| tenant);
        self.read(named.as_ref().unwrap_or(default_tenant), Query::User(request), decode).await
    }
}

/// Returns the cache key of a username. An event that sets the username's password carries the same key.
fn key(default_tenant: &TenantName, username: &str) -> Fingerprint {
    match Username::within(username, default_tenant.clone()) {
        Some((tenant, username)) => Password::look_up_key(&tenant, &username),
        None => Fingerprint::of(username.as_bytes()),
    }
}

/// Returns `None` if the response is malformed.
fn decode(response: v1::LookUpUserResponse) -> Option<UsernameLookupResult> {
    if let (Some(password), Some(verifier)) = (response.password, response.verifier) {
        return Some(UsernameLookupResult::Password(stored_password(password, verifier)?));
    }
    let Some(token) = response.token else { return Some(UsernameLookupResult::Unknown) };
    Some(UsernameLookupResult::Token(StoredToken {
        tenant: token.tenant.parse().ok()?,
        device: token.device.parse().ok()?,
        fingerprint: Fingerprint(token.fingerprint[..].try_into().ok()?),
        not_after: optional_time(token.not_after_ms),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_decoded() {
        let token = v1::Token {
            tenant: "t".into(),
            device: "d".into(),
            fingerprint: vec![7; 32].into(),
            not_after_ms: 9,
            ..v1::Token::default()
        };
        let response = v1::LookUpUserResponse { token: Some(token.clone()), ..Default::default() };
        let Some(UsernameLookupResult::Token(known)) = decode(response) else { panic!("expected a token") };
        assert_eq!((known.fingerprint, known.not_after), (Fingerprint([7; 32]), Some(Millis(9))));
        assert_eq!(decode(v1::LookUpUserResponse::default()), Some(UsernameLookupResult::Unknown));
        let broken = v1::Token { fingerprint: vec![7; 31].into(), ..token };
        assert_eq!(decode(v1::LookUpUserResponse { token: Some(broken), ..Default::default() }), None);
    }

    #[test]
    fn a_username_is_cached_under_the_lookup_key_of_its_password() {
        let [default_tenant, other] =
            ["default", "acme"].map(|name| name.parse::<TenantName>().expect("a name"));
        let pump = "pump".parse().expect("a username");
        assert_eq!(key(&other, "pump"), Password::look_up_key(&other, &pump));
        assert_eq!(key(&default_tenant, "acme/pump"), Password::look_up_key(&other, &pump));
        assert_ne!(key(&default_tenant, "no username"), key(&default_tenant, "none either"));
    }
}
