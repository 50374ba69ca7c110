//! Verifies the JWTs that clients present to broker nodes.

use bytes::Bytes;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::jwt::{InvalidJwt, JwtStep, VerifiedJwt};
use revoq_credentials::query::jwt::{JwtRejection, evaluate};
use revoq_credentials::{Fingerprint, TenantName};
use revoq_pki::Seal as _;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::jwt_login_response::{Accepted, Missing};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;

use super::NodeOperations;
use crate::access::AuthorizationProof;

impl NodeOperations {
    /// Verifies a JWT. The state may be stale, because the broker node checks the result against its view.
    pub async fn verify_jwt(
        &self,
        caller: &AuthenticatedCaller,
        request: &v1::JwtLoginRequest,
    ) -> Result<v1::JwtLoginResponse, Error> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let mut result = self.evaluate_jwt(&tenant, &request.jwt).await?;
        if let (Err(JwtRejection::UnknownKey(issuer)), true) = (&result, request.refreshes_keys) {
            self.operations.jwks.refresh_for_unknown_key(&tenant, issuer).await;
            result = self.evaluate_jwt(&tenant, &request.jwt).await?;
        }
        if let Ok(VerifiedJwt { is_first_use: true, device, basis, .. }) = &result {
            let operation = JwtStep::FirstUse { device: device.clone() }.on(&tenant, &basis.issuer);
            match self.operations.change(AuthorizationProof::node(caller), operation).await {
                // A refusal means that the state has changed, so the JWT is evaluated again in either case.
                Ok(_) | Err(Error::Refused(_)) => result = self.evaluate_jwt(&tenant, &request.jwt).await?,
                Err(error) => return Err(error),
            }
        }
        match result {
            Ok(jwt) if jwt.is_first_use => {
                Err(Error::Unavailable("the first use is not recorded yet".to_owned()))
            }
            Ok(jwt) => Ok(accepted(&jwt)),
            Err(rejection) => Ok(rejected(&rejection)),
        }
    }

    async fn evaluate_jwt(
        &self,
        tenant: &TenantName,
        jwt: &Bytes,
    ) -> Result<Result<VerifiedJwt, JwtRejection>, Error> {
        let (reader, now) = (self.read_allowing_stale().await?, self.operations.now());
        let (tenant, jwt, keyring) =
            (tenant.clone(), jwt.clone(), self.operations.key_encryption_key.clone());
        let open = move |sealed: &[u8]| keyring.open(sealed).ok().map(|secret| secret.to_vec());
        run_blocking(move || Ok(evaluate(&reader, &tenant, &jwt, now, &open)?)).await
    }
}

fn accepted(jwt: &VerifiedJwt) -> v1::JwtLoginResponse {
    let bytes = |fingerprint: Fingerprint| Bytes::copy_from_slice(&fingerprint.0);
    let accepted = Accepted {
        not_after_ms: jwt.not_after.0,
        issuer: jwt.basis.issuer.to_string(),
        id: jwt.basis.id.clone(),
        identity_fingerprint: bytes(jwt.identity),
        issuer_fingerprint: bytes(jwt.basis.issuer_fingerprint),
        id_fingerprint: bytes(jwt.basis.id_fingerprint),
        key_fingerprint: bytes(jwt.basis.key_fingerprint),
        rule_fingerprint: bytes(jwt.basis.rule_fingerprint),
    };
    v1::JwtLoginResponse { accepted: Some(accepted), device: jwt.device.to_string(), ..Default::default() }
}

fn rejected(rejection: &JwtRejection) -> v1::JwtLoginResponse {
    let (missing, device) = match rejection {
        JwtRejection::UnknownIssuer(..) | JwtRejection::Invalid(InvalidJwt::Malformed) => {
            (Missing::Issuer, None)
        }
        JwtRejection::UnknownKey(_) => (Missing::Key, None),
        JwtRejection::Invalid(_) => (Missing::Unspecified, None),
        JwtRejection::UnknownDevice(device) => (Missing::Device, Some(device)),
        JwtRejection::Deleted(device, _) | JwtRejection::Denied(device, _) => {
            (Missing::Unspecified, Some(device))
        }
    };
    v1::JwtLoginResponse {
        accepted: None,
        device: device.map(ToString::to_string).unwrap_or_default(),
        refusal: rejection.to_string(),
        missing: missing.into(),
    }
}
