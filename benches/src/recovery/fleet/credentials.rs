//! Creates the fleet's credentials, and denies them.

use std::ops::Range;

use anyhow::{Context, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::KeyPair;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};

use super::arguments::{CredentialKind, FleetArguments};
use crate::client::tls::{ClientCertificate, external_ca, named};
use crate::devices::Credential;
use crate::remote::{AUTHORITY, ControlPlane, device_name};
use crate::report::progress::Progress;

/// The name of the external CA or JWT issuer.
const EXTERNAL: &str = "manufacturer";
const AUDIENCE: &str = "mqtt";
const PASSWORD: &str = "pencil";
const JWT_LIFETIME_S: u64 = 7 * 24 * 3_600;
const CALLS_IN_FLIGHT: usize = 128;
const BULK_CALLS_IN_FLIGHT: usize = 4;
const BULK_ENTRIES: usize = 500;

/// The tenant of all clients of a run.
#[derive(Clone)]
pub(super) struct FleetTenant {
    pub(super) control: ControlPlane,
    pub(super) name: String,
}

impl FleetTenant {
    /// Returns the credentials of the devices, followed by those of the revoked devices.
    pub(super) async fn provision(&self, arguments: &FleetArguments) -> Result<Vec<Credential>> {
        let tenant = self.name.clone();
        let name = AUTHORITY.to_owned();
        let request = v1::CreateAuthorityRequest {
            common_name: tenant.clone(),
            tenant,
            name,
            ttl_ms: 0,
            ..Default::default()
        };
        self.control.create_authority(request).await?;
        let all = arguments.devices + arguments.revoked;
        let revoked = arguments.devices..all;
        let credentials = match arguments.credentials {
            CredentialKind::Anonymous => {
                [vec![Credential::Anonymous; arguments.devices], self.issue(revoked.clone()).await?].concat()
            }
            CredentialKind::Issued => self.issue(0..all).await?,
            CredentialKind::Imported => self.external_certificates(all, 0).await?,
            CredentialKind::FirstUse => self.external_certificates(all, arguments.devices).await?,
            CredentialKind::Password => self.passwords(all, arguments.iterations).await?,
            CredentialKind::Jwt => self.jwts(all).await?,
        };
        self.revoke(arguments.credentials, revoked).await?;
        Ok(credentials)
    }

    /// Issues certificates, and waits until the broker nodes know of them and of every earlier change.
    pub(super) async fn issue(&self, numbers: Range<usize>) -> Result<Vec<Credential>> {
        let calls = numbers.map(|number| async move {
            let tenant = self.name.clone();
            let device = device_name(number);
            let authority = AUTHORITY.to_owned();
            let request = v1::IssueCertificateRequest { tenant, device, authority, ..Default::default() };
            let issued = self.control.issue(request).await?;
            let chain = vec![issued.chain.first().context("the response has no certificate")?.to_vec()];
            Ok((ClientCertificate { chain, key: issued.private_key.to_vec() }, issued.revision))
        });
        let issued = concurrently("  certificates issued", CALLS_IN_FLIGHT, calls).await?;
        if let Some(revision) = issued.iter().map(|(_, revision)| *revision).max() {
            self.control.fence(revision).await?;
        }
        Ok(issued.into_iter().map(|(leaf, _)| Credential::Certificate(leaf)).collect())
    }

    /// Trusts a CA, and signs certificates that each have their own key. Imports all but the first `unregistered`.
    async fn external_certificates(&self, count: usize, unregistered: usize) -> Result<Vec<Credential>> {
        let issuer = external_ca(EXTERNAL, None)?;
        let request = v1::TrustAuthorityRequest {
            tenant: self.name.clone(),
            name: EXTERNAL.to_owned(),
            certificate: issuer.der().to_vec().into(),
            first_use: (unregistered > 0).then(v1::FirstUse::default),
        };
        self.control.trust_authority(request).await?;
        let mut leaves = Vec::new();
        for number in 0..count {
            let mut leaf = named(&device_name(number));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            leaf.serial_number = Some(rand::random_range(1..u64::MAX).into());
            let chain = vec![leaf.signed_by(&key, &issuer)?.der().to_vec()];
            leaves.push(ClientCertificate { chain, key: key.serialize_der() });
        }
        let calls = leaves[unregistered..].chunks(BULK_ENTRIES).map(|batch| {
            let entries = batch.iter().map(|leaf| v1::import_certificates_request::Entry {
                certificate: leaf.chain[0].clone().into(),
                ..Default::default()
            });
            let tenant = self.name.clone();
            let entries = entries.collect();
            self.control.import(v1::ImportCertificatesRequest { tenant, entries, ..Default::default() })
        });
        concurrently("  batches imported", BULK_CALLS_IN_FLIGHT, calls).await?;
        Ok(leaves.into_iter().map(Credential::Certificate).collect())
    }

    /// The usernames share one verifier. A broker node still hashes the password for each of them.
    async fn passwords(&self, count: usize, iterations: u32) -> Result<Vec<Credential>> {
        let verifier = revoq_admin::scram::verifier(PASSWORD, iterations)?;
        let calls = (0..count).map(|number| {
            self.control.set_password(v1::SetPasswordRequest {
                tenant: self.name.clone(),
                username: device_name(number),
                device: device_name(number),
                verifier: Some((&verifier).into()),
                client_id: String::new(),
                ..Default::default()
            })
        });
        concurrently("  passwords set", CALLS_IN_FLIGHT, calls).await?;
        Ok((0..count).map(|number| self.login(&device_name(number), PASSWORD.to_owned())).collect())
    }

    async fn jwts(&self, count: usize) -> Result<Vec<Credential>> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let request = v1::ConfigureJwtIssuerRequest {
            tenant: self.name.clone(),
            name: EXTERNAL.to_owned(),
            issuer: Some(EXTERNAL.to_owned()),
            audiences: vec![AUDIENCE.to_owned()],
            create_devices: Some(true),
            keys: vec![key.public_key_pem().into()],
            ..Default::default()
        };
        self.control.configure_jwt_issuer(request).await?;
        let header = Header::new(Algorithm::ES256);
        let key = EncodingKey::from_ec_der(&key.serialize_der());
        let now = revoq_admin::parse::clock().0 / 1_000;
        let sign = |name: String| {
            let claims = serde_json::json!({
                "iss": EXTERNAL, "aud": AUDIENCE, "sub": name, "jti": name, "iat": now, "exp": now + JWT_LIFETIME_S,
            });
            Ok(self.login("jwt", jsonwebtoken::encode(&header, &claims, &key)?))
        };
        (0..count).map(device_name).map(sign).collect()
    }

    fn login(&self, username: &str, password: String) -> Credential {
        Credential::Login { username: format!("{}/{username}", self.name), password }
    }

    async fn revoke(&self, kind: CredentialKind, numbers: Range<usize>) -> Result<()> {
        let calls = numbers.map(|number| async move {
            if kind != CredentialKind::Jwt {
                return self.control.transition(Transition::Revoke, self.device(number)).await.map(drop);
            }
            // The device of an unused JWT does not exist.
            let tenant = self.name.clone();
            let name = EXTERNAL.to_owned();
            let jti = device_name(number);
            self.control.revoke_jwt(v1::RevokeJwtRequest { tenant, name, jti, ..Default::default() }).await
        });
        concurrently("  devices revoked", CALLS_IN_FLIGHT, calls).await.map(drop)
    }

    pub(super) fn device(&self, number: usize) -> Selector {
        Selector::Device(v1::DeviceName { tenant: self.name.clone(), name: device_name(number) })
    }

    /// Suspends or reactivates the whole fleet with one change, and returns its revision.
    pub(super) async fn transition_all(&self, kind: CredentialKind, transition: Transition) -> Result<u64> {
        let tenant = self.name.clone();
        let name = EXTERNAL.to_owned();
        let selector = match kind {
            CredentialKind::Issued => {
                Selector::Authority(v1::AuthorityName { tenant, name: AUTHORITY.into() })
            }
            CredentialKind::Imported | CredentialKind::FirstUse => {
                Selector::Authority(v1::AuthorityName { tenant, name })
            }
            CredentialKind::Password => Selector::Tenant(tenant),
            CredentialKind::Anonymous => {
                let value = if transition == Transition::Suspend { "refuse" } else { "allow" };
                return self.control.set("anonymous", value).await;
            }
            CredentialKind::Jwt => {
                let transition = transition.into();
                let request =
                    v1::TransitionJwtIssuerRequest { tenant, name, transition, ..Default::default() };
                return self.control.transition_jwt_issuer(request).await;
            }
        };
        self.control.transition(transition, selector).await
    }
}

/// Returns the results of `calls` in order, and prints the progress.
pub(super) async fn concurrently<T>(
    label: &'static str,
    in_flight: usize,
    calls: impl ExactSizeIterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    let mut progress = Progress::new(label, calls.len());
    stream::iter(calls).buffered(in_flight).inspect_ok(|_| progress.advance(1)).try_collect().await
}
