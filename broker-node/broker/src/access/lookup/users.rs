//! Cached lookups of the User Name in CONNECT, which either has a password or is itself a token.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoq_credentials::{DeviceName, Fingerprint, Millis, Password, TenantName, Username};
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;

use super::passwords::known_password;
use super::{Client, KEPT_MS, KEPT_UNKNOWN_MS, KnownPassword, LookUps, NoAnswer};

/// The maximum length of `tenant/username`, in bytes. Tokens are no longer than this.
const TEXT_MAX: usize = TenantName::LENGTH_MAX + 1 + Username::LENGTH_MAX;

/// The result of looking up the User Name in CONNECT.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum User {
    /// The username has a password.
    Password(KnownPassword),
    /// The username is a token.
    Token(KnownToken),
    /// The username has no password and is not a token.
    Unknown,
}

impl User {
    /// Returns the device that owns the password or token.
    pub(crate) fn device(&self) -> Option<(TenantName, DeviceName)> {
        match self {
            User::Password(known) => Some((known.tenant.clone(), known.device.clone())),
            User::Token(known) => Some((known.tenant.clone(), known.device.clone())),
            User::Unknown => None,
        }
    }
}

/// A cached result, with a counter that detects when it is stale. Events identify tokens by a hash that only
/// replicas can compute, so they cannot invalidate an entry by its cache key.
#[derive(Clone)]
pub(super) struct KeptUser {
    user: Arc<User>,
    /// The counter's value when the result was cached. For a token, this is the generation of its
    /// fingerprint. For an unknown username, it is the number of all credential events.
    changes: u64,
}

/// A token that is registered in the control plane, regardless of its state. The view decides whether it is
/// denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownToken {
    pub(crate) tenant: TenantName,
    pub(crate) device: DeviceName,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) not_after: Option<Millis>,
}

impl LookUps {
    /// Looks up a username. `home` is the tenant to use if the username specifies none. `now` is boot time.
    pub(crate) async fn find_user(
        &self,
        home: &TenantName,
        username: &str,
        now: u64,
    ) -> Result<Arc<User>, NoAnswer> {
        if username.len() > TEXT_MAX {
            return Ok(Arc::new(User::Unknown));
        }
        let key = key(home, username);
        if let Some(kept) =
            self.users.find(&key, now).filter(|kept| self.changes_of(&kept.user) == kept.changes)
        {
            return Ok(kept.user);
        }
        let (asked, changes) = (self.users.voids(&key), self.changes.load(Ordering::SeqCst));
        let user = Arc::new(self.limited(self.ask_user(home, username)).await?);
        let kept = KeptUser { user: user.clone(), changes: self.changes_of(&user) };
        // An event during the lookup may have concerned this username.
        if self.changes.load(Ordering::SeqCst) == changes {
            let time = if *user == User::Unknown { KEPT_UNKNOWN_MS } else { KEPT_MS };
            self.users.keep(key, kept, now.saturating_add(time), asked);
        }
        Ok(user)
    }

    fn changes_of(&self, user: &User) -> u64 {
        match user {
            // Events invalidate a password directly, by its cache key.
            User::Password(_) => 0,
            User::Token(token) => self.users.voids(&token.fingerprint),
            User::Unknown => self.changes.load(Ordering::SeqCst),
        }
    }

    async fn ask_user(&self, home: &TenantName, username: &str) -> Result<User, NoAnswer> {
        let request = v1::LookUpUserRequest { tenant: home.to_string(), username: username.to_owned() };
        let call = |mut client: Client, request| async move { client.look_up_user(request).await };
        // The username may be a token, so it must not be logged.
        self.ask("a username", request, call, read).await
    }
}

/// Returns the cache key of a username. An event that sets its password carries the same key.
fn key(home: &TenantName, username: &str) -> Fingerprint {
    match Username::within(username, home.clone()) {
        Some((tenant, username)) => Password::look_up_key(&tenant, &username),
        None => Fingerprint::of(username.as_bytes()),
    }
}

/// Returns `None` if the response is malformed.
fn read(response: v1::LookUpUserResponse) -> Option<User> {
    if let (Some(password), Some(verifier)) = (response.password, response.verifier) {
        return Some(User::Password(known_password(password, verifier)?));
    }
    let Some(token) = response.token else { return Some(User::Unknown) };
    Some(User::Token(KnownToken {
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
        let Some(User::Token(known)) = read(response) else { panic!("expected a token") };
        assert_eq!((known.fingerprint, known.not_after), (Fingerprint([7; 32]), Some(Millis(9))));
        assert_eq!(read(v1::LookUpUserResponse::default()), Some(User::Unknown));
        let broken = v1::Token { fingerprint: vec![7; 31].into(), ..token };
        assert_eq!(read(v1::LookUpUserResponse { token: Some(broken), ..Default::default() }), None);
    }

    #[test]
    fn a_username_is_cached_under_the_lookup_key_of_its_password() {
        let [home, other] = ["default", "acme"].map(|name| name.parse::<TenantName>().expect("a name"));
        let pump = "pump".parse().expect("a username");
        assert_eq!(key(&other, "pump"), Password::look_up_key(&other, &pump));
        assert_eq!(key(&home, "acme/pump"), Password::look_up_key(&other, &pump));
        assert_ne!(key(&home, "no username"), key(&home, "none either"));
    }
}
