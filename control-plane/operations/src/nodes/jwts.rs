//! Verifies the JWTs that clients present to broker nodes.

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::login::jwt::{InvalidJwt, VerifiedJwt};
use revoq_credentials::{Cause, Fingerprint, State, TenantName};
use revoq_pki::Seal as _;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::jwt_login_response::{Accepted, Missing};
use revoq_replica::Error;
use revoq_state::logins::JwtStep;
use revoq_state::query::jwt::{JwtRejection, evaluate};
use tracing::debug;

use super::NodeOperations;
use super::registrations::PlannedRegistration;
use super::workers::{LookupSnapshot, check_count};

type JwtEvaluation = Result<Result<VerifiedJwt, JwtRejection>, Error>;

impl NodeOperations {
    /// Fetches the keys of a JWT's issuer if none of them verifies it. Fetches are rate-limited.
    #[boxed]
    pub async fn refresh_jwt_keys(&self, request: &v1::JwtLoginRequest) -> Result<(), Error> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let evaluated = self.evaluate_jwts(vec![request.clone()]).await?.pop();
        if let Some(Ok(Err(JwtRejection::UnknownKey(issuer)))) = evaluated {
            self.operations.jwks.refresh_for_unknown_key(&tenant, &issuer).await;
        }
        Ok(())
    }

    /// Verifies JWTs, and returns a result for each. The state may be stale, because the broker node checks the
    /// results against its view.
    #[boxed]
    pub async fn verify_jwts(
        &self,
        caller: &AuthenticatedCaller,
        requests: Vec<v1::JwtLoginRequest>,
    ) -> Result<Vec<Result<v1::JwtLoginResponse, Error>>, Error> {
        check_count(requests.len())?;
        let mut results = self.evaluate_jwts(requests.clone()).await?;
        // Devices that have connected before need no commit, so they are served even if it fails.
        if let Err(error) = Box::pin(self.record_first_jwts(caller, requests, &mut results)).await {
            debug!(%error, "cannot record the first use of JWTs");
        }
        Ok(results.into_iter().map(respond).collect())
    }

    async fn record_first_jwts(
        &self,
        caller: &AuthenticatedCaller,
        requests: Vec<v1::JwtLoginRequest>,
        results: &mut [JwtEvaluation],
    ) -> Result<(), Error> {
        let mut planned = Vec::new();
        let mut indexes = Vec::new();
        let mut again = Vec::new();
        for (index, request) in requests.into_iter().enumerate() {
            if let Ok(Ok(VerifiedJwt { is_first_use: true, tenant, device, basis, .. })) = &results[index] {
                let operation = JwtStep::FirstUse { device: device.clone() }.on(tenant, &basis.issuer);
                planned.push(PlannedRegistration { index, tenant: tenant.clone(), operation });
                indexes.push(index);
                again.push(request);
            }
        }
        if planned.is_empty() {
            return Ok(());
        }
        let failed = self.commit_registrations(caller, planned).await?;
        // A refusal means that the state has changed, so each JWT is evaluated again in either case.
        for (result, index) in self.evaluate_jwts(again).await?.into_iter().zip(indexes) {
            let is_disk_low = matches!(failed.get(&index), Some(Error::LowDisk));
            results[index] = if is_disk_low { Err(Error::LowDisk) } else { result };
        }
        Ok(())
    }

    async fn evaluate_jwts(&self, requests: Vec<v1::JwtLoginRequest>) -> Result<Vec<JwtEvaluation>, Error> {
        let reader = self.read_allowing_stale().await?;
        self.on_worker(reader, move |snapshot| {
            Ok(requests.iter().map(|one| evaluate_jwt(snapshot, one)).collect())
        })
        .await
    }
}

fn evaluate_jwt(snapshot: &LookupSnapshot<'_>, request: &v1::JwtLoginRequest) -> JwtEvaluation {
    let tenant: TenantName = parse("tenant", &request.tenant)?;
    let open = |sealed: &[u8]| snapshot.keyring.open(sealed).ok().map(|secret| secret.to_vec());
    Ok(evaluate(snapshot.reader, &tenant, &request.jwt, snapshot.now, &open)?)
}

fn respond(evaluated: JwtEvaluation) -> Result<v1::JwtLoginResponse, Error> {
    if let Err(error @ Error::LowDisk) = evaluated {
        return Ok(v1::JwtLoginResponse {
            refusal: error.to_string(),
            typed_cause: Some(error.cause().into()),
            ..Default::default()
        });
    }
    match evaluated? {
        Ok(jwt) if jwt.is_first_use => {
            Err(Error::Unavailable("the first use is not recorded yet".to_owned()))
        }
        Ok(jwt) => Ok(accepted(&jwt)),
        Err(rejection) => Ok(rejected(&rejection)),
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
        JwtRejection::Deleted(device, _)
        | JwtRejection::DeviceQuota(device, _)
        | JwtRejection::Denied(device, _) => (Missing::Unspecified, Some(device)),
    };
    let cause = match rejection {
        JwtRejection::Denied(_, cause) => (*cause).into(),
        JwtRejection::Deleted(..) => Cause::denied("jwt", State::Deleted),
        JwtRejection::DeviceQuota(_, refusal) => refusal.into(),
        JwtRejection::UnknownDevice(_) => Cause::NotRegistered,
        _ => Cause::InvalidCredential,
    };
    v1::JwtLoginResponse {
        typed_cause: Some(cause.into()),
        accepted: None,
        device: device.map_or_default(ToString::to_string),
        refusal: rejection.to_string(),
        missing: missing.into(),
    }
}
