//! New authorities, and what becomes of certificates that an external one has signed.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use revoq_credentials::Outcome;
use revoq_proto::v1;
use revoq_proto::v1::authorities_server::Authorities;
use revoq_view::{AuthorityCreated, Change};
use serde::Deserialize;
use utoipa::ToSchema;

use super::answer::{Body, Path, Ttl};
use super::post::{Asker, Done, Made, Post};
use super::program::{OfTenant, Program};
use super::texts::{CommonNameText, NameText, PemText};
use super::{Answer, Problem, Rest};
use crate::api::ask;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAuthority {
    name: NameText,
    /// In its subject. Its name, if you leave it out.
    #[serde(default)]
    common_name: CommonNameText,
    /// Ten years, if you leave it out.
    #[serde(default)]
    ttl: Ttl,
}

/// Create an authority with a key of its own.
#[utoipa::path(post, path = "/api/v1/authorities", params(OfTenant), request_body = NewAuthority, responses((status = 201, body = Made<AuthorityCreated>)))]
pub(super) async fn create_authority(
    OfTenant { tenant }: OfTenant,
    Post(asker, new): Post<NewAuthority>,
) -> Result<Made<AuthorityCreated>, Problem> {
    let NewAuthority { name: NameText(name), common_name: CommonNameText(common_name), ttl: Ttl(ttl_ms) } =
        new;
    let of = v1::AuthorityName { tenant: tenant.clone(), name: name.clone() };
    let message = v1::CreateAuthorityRequest { tenant, name, common_name, ttl_ms };
    let done = asker.ask(message, |request| Authorities::create(&asker.api, request)).await?;
    made(&asker, of, done).await
}

/// An external authority, and who registers its certificates.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TrustedAuthority {
    name: NameText,
    /// PEM, of it alone.
    certificate: PemText,
    #[serde(default)]
    registration: Registration,
    /// As in [`Rule`].
    #[serde(default)]
    device_name: String,
    /// As in [`Rule`].
    #[serde(default)]
    device_labels: BTreeMap<String, String>,
}

/// Trust an external authority.
#[utoipa::path(post, path = "/api/v1/authorities/trust", params(OfTenant), request_body = TrustedAuthority, responses((status = 201, body = Made<AuthorityCreated>)))]
pub(super) async fn trust_authority(
    OfTenant { tenant }: OfTenant,
    Post(asker, new): Post<TrustedAuthority>,
) -> Result<Made<AuthorityCreated>, Problem> {
    let TrustedAuthority { name: NameText(name), certificate, registration, device_name, device_labels } =
        new;
    let of = v1::AuthorityName { tenant: tenant.clone(), name: name.clone() };
    let first_use = Rule { registration, device_name, device_labels }.wire()?;
    let message = v1::TrustAuthorityRequest { tenant, name, certificate: certificate.0.into(), first_use };
    let done = asker.ask(message, |request| Authorities::trust(&asker.api, request)).await?;
    made(&asker, of, done).await
}

async fn made(
    asker: &Asker,
    of: v1::AuthorityName,
    done: Done<v1::CreateAuthorityResponse>,
) -> Result<Made<AuthorityCreated>, Problem> {
    let created = match done {
        Done::Now(answer) => AuthorityCreated::new(answer).map(Made::now),
        Done::Before(Outcome { revision, .. }) => {
            let message = v1::ListAuthoritiesRequest { tenant: of.tenant };
            let all = asker.look_up(message, |request| Authorities::list(&asker.api, request)).await?;
            let authority = all.authorities.into_iter().find(|authority| authority.name == of.name);
            let answer =
                v1::CreateAuthorityResponse { authority, revision: revision.0, ..Default::default() };
            AuthorityCreated::new(answer)
                .map(|created| Made::before(AuthorityCreated { linked: None, ..created }))
        }
    };
    created.ok_or_else(Problem::gone)
}

/// Who registers an external authority's certificates.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum Registration {
    /// Somebody; others are refused.
    #[default]
    Required,
    /// Revoq, when a device first connects, and lets it in.
    OnFirstUse,
    /// Revoq, when a device first connects. To let it in, make its certificate `active`.
    OnApproval,
}

/// What becomes of certificates that are not registered.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    registration: Registration,
    /// What a device is called that is made at its first connection, such as `pump-${san.dns}`. `${cn}`, if you leave it out.
    #[serde(default)]
    device_name: String,
    /// Its labels, such as `${dn.L}` for `site`.
    #[serde(default)]
    device_labels: BTreeMap<String, String>,
}

impl Rule {
    fn wire(self) -> Result<Option<v1::FirstUse>, Problem> {
        let Rule { registration, device_name: device, device_labels } = self;
        if registration == Registration::Required {
            if device.is_empty() && device_labels.is_empty() {
                return Ok(None);
            }
            let remedy = "names and labels of devices need `on-first-use` or `on-approval`";
            return Err(Problem::wrong("registration", remedy));
        }
        let labels = device_labels.into_iter().map(|(key, value)| v1::Label { key, value }).collect();
        let needs_approval = registration == Registration::OnApproval;
        Ok(Some(v1::FirstUse { needs_approval, device, labels }))
    }
}

/// Change who registers the certificates of an external authority.
#[utoipa::path(put, path = "/api/v1/authorities/{name}/registration", params(("name" = inline(NameText), Path), OfTenant), request_body = Rule, responses((status = 200, body = Change)))]
pub(super) async fn put_registration(
    State(rest): State<Rest>,
    Program(caller): Program,
    Path(name): Path<String>,
    OfTenant { tenant }: OfTenant,
    Body(rule): Body<Rule>,
) -> Answer<Change> {
    let message = v1::SetFirstUseRequest { tenant, name, first_use: rule.wire()? };
    let answer = ask(caller, message, |request| Authorities::set_first_use(&rest.api, request)).await?;
    Ok(Json(answer.into()))
}
