//! Lookups by broker nodes at a device's first use: certificates that no authority vouches for, passwords,
//! and the client attributes that policies refer to.

use async_recursion::async_recursion as boxed;
use revoq_consensus::StateReader;
use revoq_credentials::limits::{ITERATIONS_DEFAULT, SALT_BYTES_DEFAULT};
use revoq_credentials::{Fingerprint, Password, TenantName, TokenText, Username, Verifier};
use revoq_pki::Keyring;
use revoq_proto::convert::{parse, values};
use revoq_proto::v1;
use revoq_proto::v1::credential_query::Query;
use revoq_proto::v1::lookup_result::Found;
use revoq_replica::Error;
use revoq_replica::state::client_attributes::ClientAttributes;
use revoq_state::query;

use super::NodeOperations;
use super::workers::{LookupSnapshot, check_count};
use crate::admin::token_fingerprint;

impl NodeOperations {
    /// Performs a linearizable read, so that any replica finds a credential that was just registered. Without
    /// a quorum, falls back to the local state. The revision in the response shows which state was read.
    pub(super) async fn read_allowing_stale(&self) -> Result<StateReader, Error> {
        let state = &self.operations.state;
        match state.read().await {
            Err(Error::Consensus(_)) => state.stale_read(),
            read => read,
        }
    }

    /// Performs lookups on one snapshot, and returns a result for each.
    #[boxed]
    pub async fn find_credentials(
        &self,
        queries: Vec<v1::CredentialQuery>,
    ) -> Result<Vec<Result<Found, Error>>, Error> {
        check_count(queries.len())?;
        let reader = self.read_allowing_stale().await?;
        self.on_worker(reader, move |snapshot| Ok(queries.iter().map(|one| snapshot.find(one)).collect()))
            .await
    }
}

impl LookupSnapshot<'_> {
    fn find(&self, request: &v1::CredentialQuery) -> Result<Found, Error> {
        match &request.query {
            Some(Query::Certificate(request)) => self
                .certificate(&values::fingerprint("fingerprint", &request.fingerprint)?)
                .map(Found::Certificate),
            Some(Query::Password(request)) => self.password(request).map(Found::Password),
            Some(Query::User(request)) => self.user(request).map(Found::User),
            Some(Query::Details(request)) => self.details(request).map(Found::Details),
            None => Err(Error::invalid("query", "", "name a certificate, password, user or details")),
        }
    }

    pub(super) fn certificate(&self, fingerprint: &Fingerprint) -> Result<v1::LookUpResponse, Error> {
        let certificate = query::certificate_by_fingerprint(self.reader, fingerprint)?;
        let mut response = v1::LookUpResponse {
            certificate: certificate.as_ref().map(v1::Certificate::from),
            effective: v1::State::Deleted.into(),
            revision: self.revision,
            ..Default::default()
        };
        if let Some(certificate) = &certificate {
            response.effective =
                v1::State::from(query::certificate_statuses(self.reader, certificate)?.worst()).into();
            response.awaits_approval = query::awaits_approval(self.reader, certificate)?;
            let registration = query::registration(self.reader, &certificate.id)?.unwrap_or_default();
            response.path = Some(v1::look_up_response::Path {
                intermediates: registration
                    .companions
                    .into_iter()
                    .map(|companion| companion.der.into())
                    .collect(),
                authorities: registration.authorities.iter().map(ToString::to_string).collect(),
                registered_revision: registration.registered_at.unwrap_or_default().0,
            });
        }
        Ok(response)
    }

    /// Looks up a password regardless of its state, which the broker node takes from its view.
    fn password(&self, request: &v1::PasswordName) -> Result<v1::LookUpPasswordResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let username = parse("username", &request.username)?;
        let password = query::password(self.reader, &tenant, &username)?;
        let verifier = match &password {
            Some(Password { verifier: verifier @ Verifier::Scram(_), .. }) => v1::Verifier::from(verifier),
            _ => fake_verifier(self.keyring, &tenant, &username),
        };
        // A verifier imported from Mosquitto cannot be used for SCRAM.
        let password = password.filter(|password| matches!(password.verifier, Verifier::Scram(_)));
        Ok(v1::LookUpPasswordResponse {
            password: password.as_ref().map(v1::Password::from),
            verifier: Some(verifier),
            revision: self.revision,
        })
    }

    /// Looks up a username that has a password, or else a token. The broker node takes the credential's state
    /// from its own view.
    fn user(&self, request: &v1::LookUpUserRequest) -> Result<v1::LookUpUserResponse, Error> {
        let default_tenant = parse("tenant", &request.tenant)?;
        let mut response = v1::LookUpUserResponse { revision: self.revision, ..Default::default() };
        if let Some((tenant, username)) = Username::within(&request.username, default_tenant)
            && let Some(password) = query::password(self.reader, &tenant, &username)?
        {
            response.verifier = Some(v1::Verifier::from(&password.verifier));
            response.password = Some(v1::Password::from(&password));
        } else if request.username.parse::<TokenText>().is_ok() {
            let fingerprint = token_fingerprint(self.keyring, &request.username);
            response.token = query::token(self.reader, &fingerprint)?.as_ref().map(v1::Token::from);
        }
        Ok(response)
    }

    /// Looks up a client's attributes regardless of the credential's state, which the broker node takes from
    /// its view.
    fn details(&self, request: &v1::LookUpDetailsRequest) -> Result<v1::LookUpDetailsResponse, Error> {
        let fingerprint = values::fingerprint("fingerprint", &request.fingerprint)?;
        let details = ClientAttributes::of_credential(self.reader, &fingerprint)?;
        Ok(v1::LookUpDetailsResponse {
            labels: values::to_labels(&details.labels),
            username: details.username.map_or_default(|username| username.to_string()),
            common_name: details.common_name.unwrap_or_default(),
            uri: details.uri.unwrap_or_default(),
            revision: self.revision,
        })
    }
}

/// Returns a fake verifier for a username that has no password. It is the same on every call and every node,
/// so the challenge does not reveal whether the user exists (RFC 5802 section 9).
fn fake_verifier(key: &Keyring, tenant: &TenantName, username: &Username) -> v1::Verifier {
    let named = format!("{tenant}/{username}");
    let salt = key.keyed_hash(b"revoq: salts of usernames without a password", named.as_bytes());
    v1::Verifier {
        salt: salt[..SALT_BYTES_DEFAULT].to_vec().into(),
        iterations: ITERATIONS_DEFAULT,
        ..v1::Verifier::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fake_salts_are_stable_and_differ_by_user_tenant_and_key() -> Result<(), Error> {
        let one = Keyring::generate()?;
        let other = Keyring::generate()?;
        let of = |key: &Keyring, tenant: &str, username: &str| -> Result<v1::Verifier, Error> {
            Ok(fake_verifier(key, &tenant.parse()?, &username.parse()?))
        };
        let first = of(&one, "default", "pump")?;
        assert_eq!((first.salt.len(), first.iterations), (SALT_BYTES_DEFAULT, ITERATIONS_DEFAULT));
        assert!(first.stored_key.is_empty() && first.server_key.is_empty());
        let again = Keyring::decode(&one.encode())?;
        assert_eq!(of(&again, "default", "pump")?, first);
        for different in
            [of(&one, "default", "valve")?, of(&one, "t1", "pump")?, of(&other, "default", "pump")?]
        {
            assert_ne!(different.salt, first.salt);
        }
        Ok(())
    }
}
