//! Lists issuers and revocations, and evaluates a JWT.

use revoq_api::AdminAction;
use revoq_credentials::login::jwt::{JwtIssuer, JwtKey};
use revoq_pki::Seal as _;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::blocking::run_blocking;
use revoq_replica::{Error, jwks};
use revoq_state::query;

use crate::admin::{AdminOperations, PageRequest, pages};

impl AdminOperations {
    pub(crate) async fn list_jwt_issuers(
        &self,
        request: v1::ListJwtIssuersRequest,
    ) -> Result<v1::ListJwtIssuersResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ListJwtIssuers, &tenant).await?;
        let issuers = query::jwt::issuers(&reader, &tenant)?.into_iter().map(to_issuer).collect();
        Ok(v1::ListJwtIssuersResponse { issuers, revision: reader.applied() })
    }

    pub(crate) async fn list_revoked_jwts(
        &self,
        request: v1::ListRevokedJwtsRequest,
    ) -> Result<v1::ListRevokedJwtsResponse, Error> {
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let target = self.jwt_target(AdminAction::ListRevokedJwts, &request.tenant, &request.name).await?;
        let reader = self.read(target.permit).await?;
        let page =
            query::jwt::revoked(&reader, target.issuer()?, pages::rows(paging.rows), paging.token.as_ref())?;
        let revoked = page.items.into_iter().map(|revoked| v1::RevokedJwt {
            jti: revoked.id,
            reason: v1::RevocationReason::from(revoked.reason).into(),
            revoked_ms: revoked.time.0,
        });
        let revoked = revoked.collect();
        let next_page_token = pages::next_page_token(page.next);
        Ok(v1::ListRevokedJwtsResponse { revoked, next_page_token, revision: reader.applied() })
    }

    pub(crate) async fn check_jwt(
        &self,
        request: v1::CheckJwtRequest,
    ) -> Result<v1::CheckJwtResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::CheckJwt, &tenant).await?;
        let keyring = self.key_encryption_key.clone();
        let now = self.now();
        let open = move |sealed: &[u8]| keyring.open(sealed).ok().map(|secret| secret.to_vec());
        let verdict = run_blocking(move || {
            Ok(query::jwt::evaluate(&reader, &tenant, request.jwt.as_bytes(), now, &open)?)
        });
        Ok(match verdict.await? {
            Ok(jwt) => v1::CheckJwtResponse {
                accepted: true,
                reason: String::new(),
                issuer: jwt.basis.issuer.to_string(),
                device: jwt.device.to_string(),
                jti: jwt.basis.id.clone(),
                not_after_ms: jwt.not_after.0,
            },
            Err(rejection) => v1::CheckJwtResponse { reason: rejection.to_string(), ..Default::default() },
        })
    }
}

fn to_issuer(issuer: JwtIssuer) -> v1::JwtIssuer {
    let problems = jwks::problems(&issuer);
    let config = issuer.config;
    let to_key = |key: JwtKey| v1::JwtSigningKey {
        thumbprint: key.thumbprint().to_string(),
        algorithms: config
            .algorithms
            .iter()
            .filter(|one| key.supports(**one))
            .map(ToString::to_string)
            .collect(),
        id: key.id.unwrap_or_default(),
    };
    let variant = config.variant.clone().unwrap_or_default();
    v1::JwtIssuer {
        audience_claim: variant.audience_claim,
        device_format: variant.device_format.to_string(),
        has_authorization: config.sealed_authorization.is_some(),
        tenant: issuer.tenant.to_string(),
        name: issuer.name.to_string(),
        state: v1::State::from(issuer.status.state).into(),
        keys: issuer.keys.into_iter().map(to_key).collect(),
        removed_keys: issuer.removed_keys.iter().map(ToString::to_string).collect(),
        keys_changed_ms: issuer.keys_changed.0,
        interval_ms: jwks::interval_ms(&config).unwrap_or_default(),
        issuer: config.issuer,
        audiences: config.audiences,
        algorithms: config.algorithms.iter().map(ToString::to_string).collect(),
        device_claim: config.device_claim,
        create_devices: config.create_devices,
        jwks_url: config.jwks_url.unwrap_or_default(),
        problems,
        error: issuer.problem.unwrap_or_default(),
        revision: issuer.revision.0,
    }
}
