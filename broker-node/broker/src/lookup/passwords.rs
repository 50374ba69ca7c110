//! Cached lookups of a username's SCRAM salt, iteration count and verifier.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use revoq_credentials::limits::{ITERATIONS_DEFAULT, SALT_BYTES_DEFAULT};
use revoq_credentials::{DeviceName, Fingerprint, Password, QualifiedDevice, TenantName, Username, Verifier};
use revoq_overload::Share;
use revoq_proto::v1;

use super::{CACHE_TTL_MS, CredentialLookupClient, Found, LookupError, Query};

/// The result of looking up a password. An unknown username gets a challenge too, as if it had a password.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PasswordLookupResult {
    pub(crate) salt: Vec<u8>,
    pub(crate) iterations: u32,
    /// The password, regardless of its state. The view decides whether it is denied.
    pub(crate) known: Option<StoredPassword>,
}

/// A password that is registered in the control plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredPassword {
    pub(crate) tenant: TenantName,
    pub(crate) device: DeviceName,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) verifier: Verifier,
    /// The only client identifier that may use it.
    pub(crate) client_id: Option<String>,
}

impl PasswordLookupResult {
    /// Returns the result for a syntactically invalid username. No such password can exist, so there is
    /// nothing to look up or to conceal.
    pub(crate) fn for_invalid_username(name: &str) -> PasswordLookupResult {
        let salt = digest(&SHA256, name.as_bytes()).as_ref()[..SALT_BYTES_DEFAULT].to_vec();
        PasswordLookupResult { salt, iterations: ITERATIONS_DEFAULT, known: None }
    }

    /// Returns the device that owns the password, if there is one.
    pub(crate) fn device(&self) -> Option<QualifiedDevice> {
        self.known.as_ref().map(|known| QualifiedDevice::new(&known.tenant, &known.device))
    }
}

impl CredentialLookupClient {
    /// Looks up the password of a username. `now` is boot time. Negative results are cached for as long as
    /// positive ones, so that the response time does not reveal whether a username exists.
    pub(crate) async fn find_password(
        &self,
        tenant: &TenantName,
        username: &Username,
        now: u64,
    ) -> Result<Arc<PasswordLookupResult>, LookupError> {
        let key = Password::look_up_key(tenant, username);
        if let Some(found) = self.passwords.find(&key, now) {
            return Ok(found);
        }
        let generation = self.passwords.generation(&key);
        let found = Arc::new(self.fetch_password(tenant, username).await?);
        self.passwords.insert(
            key,
            Share::of(tenant),
            found.clone(),
            now.saturating_add(CACHE_TTL_MS),
            generation,
        );
        Ok(found)
    }

    /// Caches a result as if the control plane had returned it.
    #[cfg(test)]
    pub(crate) fn insert_password(
        &self,
        tenant: &TenantName,
        username: &Username,
        found: PasswordLookupResult,
    ) {
        let key = Password::look_up_key(tenant, username);
        self.passwords.insert(
            key,
            Share::of(tenant),
            Arc::new(found),
            u64::MAX,
            self.passwords.generation(&key),
        );
    }

    async fn fetch_password(
        &self,
        tenant: &TenantName,
        username: &Username,
    ) -> Result<PasswordLookupResult, LookupError> {
        let request = v1::PasswordName { tenant: tenant.to_string(), username: username.to_string() };
        let decode = |found| if let Found::Password(response) = found { decode(response) } else { None };
        self.read(tenant, Query::Password(request), decode).await
    }
}

/// Returns `None` if the response is malformed.
fn decode(response: v1::LookUpPasswordResponse) -> Option<PasswordLookupResult> {
    let verifier = response.verifier?;
    let salt = verifier.salt.to_vec();
    let iterations = verifier.iterations;
    let known = match response.password {
        None => None,
        Some(password) => Some(stored_password(password, verifier)?),
    };
    Some(PasswordLookupResult { salt, iterations, known })
}

/// Returns `None` if the response is malformed.
pub(super) fn stored_password(password: v1::Password, verifier: v1::Verifier) -> Option<StoredPassword> {
    Some(StoredPassword {
        tenant: password.tenant.parse().ok()?,
        device: password.device.parse().ok()?,
        fingerprint: Fingerprint(password.fingerprint[..].try_into().ok()?),
        verifier: Verifier::try_from(verifier).ok()?,
        client_id: Some(password.client_id).filter(|client_id| !client_id.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response() -> v1::LookUpPasswordResponse {
        let password = v1::Password {
            tenant: "t".into(),
            username: "pump".into(),
            device: "d".into(),
            fingerprint: vec![7; 32].into(),
            state: v1::State::Suspended.into(),
            ..v1::Password::default()
        };
        let verifier = v1::Verifier {
            salt: vec![1; 16].into(),
            iterations: 4_096,
            stored_key: vec![2; 32].into(),
            server_key: vec![3; 32].into(),
            ..Default::default()
        };
        v1::LookUpPasswordResponse { password: Some(password), verifier: Some(verifier), revision: 9 }
    }

    #[test]
    fn responses_are_decoded() {
        let found = decode(response()).expect("a valid response");
        let known = found.known.as_ref().expect("a password");
        assert_eq!((known.fingerprint, known.client_id.as_deref()), (Fingerprint([7; 32]), None));
        assert_eq!(found.iterations, 4_096);
        let unknown =
            decode(v1::LookUpPasswordResponse { password: None, ..response() }).expect("a valid response");
        assert_eq!((unknown.known, unknown.salt), (None, found.salt));
        assert_eq!(decode(v1::LookUpPasswordResponse { verifier: None, ..response() }), None);
        let mut broken = response();
        broken.verifier.as_mut().expect("a verifier").stored_key.clear();
        assert_eq!(decode(broken), None);
    }

    #[test]
    fn invalid_usernames_get_a_stable_salt() {
        let of = PasswordLookupResult::for_invalid_username;
        assert_eq!(of("ü"), of("ü"));
        assert_ne!(of("ü").salt, of("ö").salt);
    }
}
