//! Creates authorities, and sets how the certificates of an external authority are registered.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{AuthorityCreated, CommittedChange};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::map_entries::MapEntries;
use super::response::{Created, JsonBodyExtractor, RestPathExtractor, Ttl};
use super::texts::{CommonNameText, NameText, PemText, given};
use super::{JsonResult, Problem};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAuthority {
    name: NameText,
    /// The common name in the subject. Defaults to `name`.
    #[serde(default)]
    common_name: CommonNameText,
    /// The validity period. Defaults to ten years.
    #[serde(default)]
    ttl: Ttl,
    /// The name of a key in the replicas' signer, to use instead of a generated one. Only for cluster administrators.
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$")]
    key: Option<String>,
}

/// Create an authority with its own key.
#[utoipa::path(post, path = AdminAction::CreateAuthority.path(), params(TenantParameter), request_body = NewAuthority, responses((status = 201, body = AuthorityCreated)))]
pub(super) async fn create_authority(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<NewAuthority>,
) -> Result<Created<AuthorityCreated>, Problem> {
    let NewAuthority {
        name: NameText(name),
        common_name: CommonNameText(common_name),
        ttl: Ttl(ttl_ms),
        key,
    } = new;
    let created = api
        .create_authority(caller, v1::CreateAuthorityRequest { tenant, name, common_name, ttl_ms, key })
        .await?;
    AuthorityCreated::new(created).map(Created).ok_or_else(Problem::gone)
}

/// An external authority, and how its certificates are registered.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TrustedAuthority {
    name: NameText,
    /// The authority's certificate in PEM, without a chain.
    certificate: PemText,
    #[serde(default)]
    registration: CertificateRegistrationSettings,
    /// The name template for devices created at their first connection. Defaults to `${cn}`.
    #[serde(default)]
    device_name: String,
    /// Label templates for devices created at their first connection.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    device_labels: MapEntries,
    /// The defects that CA certificates may have: `no-key-cert-sign`, `policy-constraints`.
    #[serde(default)]
    #[schema(max_items = 2)]
    accepted_defects: Vec<String>,
}

/// Trust an external authority.
#[utoipa::path(post, path = AdminAction::TrustAuthority.path(), params(TenantParameter), request_body = TrustedAuthority, responses((status = 201, body = AuthorityCreated)))]
pub(super) async fn trust_authority(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<TrustedAuthority>,
) -> Result<Created<AuthorityCreated>, Problem> {
    let TrustedAuthority {
        name: NameText(name),
        certificate,
        registration,
        device_name,
        device_labels,
        accepted_defects,
    } = new;
    let first_use = UnregisteredCertificateRule {
        registration,
        device_name,
        device_labels,
        existing_devices: false,
        direct_only: false,
        several_keys: None,
        accepted_defects,
    }
    .wire()?;
    let message = v1::TrustAuthorityRequest { tenant, name, certificate: certificate.0.into(), first_use };
    AuthorityCreated::new(api.trust_authority(caller, message).await?).map(Created).ok_or_else(Problem::gone)
}

/// How an external authority's certificates are registered.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = Registration)]
enum CertificateRegistrationSettings {
    /// Certificates must be registered in advance; others are rejected.
    #[default]
    Required,
    /// A certificate is registered and accepted at its first connection.
    OnFirstUse,
    /// A certificate is registered at its first connection, and accepted once you make it `active`.
    OnApproval,
}

/// How unregistered certificates are handled.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Rule)]
pub(super) struct UnregisteredCertificateRule {
    registration: CertificateRegistrationSettings,
    /// The name template for devices created at their first connection, such as `pump-${san.dns}`. Defaults
    /// to `${cn}`.
    #[serde(default)]
    device_name: String,
    /// Label templates for those devices, such as `${dn.L}` for `site`.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    device_labels: MapEntries,
    /// Also registers certificates for existing devices that have all of `device_labels`.
    #[serde(default)]
    existing_devices: bool,
    /// Registers only certificates that the authority signed itself, without an intermediate.
    #[serde(default)]
    direct_only: bool,
    /// Lets certificates with different keys join one device if they yield its name. If it is omitted, the rule keeps its value.
    several_keys: Option<bool>,
    /// The defects that CA certificates may have: `no-key-cert-sign`, `policy-constraints`.
    #[serde(default)]
    #[schema(max_items = 2)]
    accepted_defects: Vec<String>,
}

impl UnregisteredCertificateRule {
    fn wire(self) -> Result<Option<v1::FirstUse>, Problem> {
        let UnregisteredCertificateRule {
            registration,
            device_name: device,
            device_labels,
            existing_devices,
            direct_only,
            several_keys,
            accepted_defects,
        } = self;
        if registration == CertificateRegistrationSettings::Required {
            let has_option =
                existing_devices || direct_only || several_keys == Some(true) || !accepted_defects.is_empty();
            if device.is_empty() && device_labels.0.is_empty() && !has_option {
                return Ok(None);
            }
            let remedy = "`device_name`, `device_labels` and the other options require `on-first-use` or `on-approval`";
            return Err(Problem::invalid_field("registration", remedy));
        }
        let needs_approval = registration == CertificateRegistrationSettings::OnApproval;
        Ok(Some(v1::FirstUse {
            needs_approval,
            device,
            labels: device_labels.into_labels(),
            existing_devices,
            direct_only,
            several_keys,
            accepted_defects,
        }))
    }
}

/// Change how an external authority's certificates are registered.
#[utoipa::path(put, path = AdminAction::SetFirstUse.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = UnregisteredCertificateRule, responses((status = 200, body = CommittedChange)))]
pub(super) async fn put_registration(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    JsonBodyExtractor(rule): JsonBodyExtractor<UnregisteredCertificateRule>,
) -> JsonResult<CommittedChange> {
    let message = v1::SetFirstUseRequest { tenant, name, first_use: rule.wire()? };
    let answer = api.set_first_use(caller, message).await?;
    Ok(Json(answer.into()))
}

/// An empty object.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct IssuerConfirmation {}

/// After a recovery by release 0.4.0, confirm that no other authority can have registered this one's devices.
#[utoipa::path(post, path = AdminAction::ConfirmIssuers.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = IssuerConfirmation, responses((status = 200, body = CommittedChange)))]
pub(super) async fn confirm_issuers(
    RestPathExtractor(name): RestPathExtractor<String>,
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(_): JsonBodyExtractor<IssuerConfirmation>,
) -> JsonResult<CommittedChange> {
    let message = v1::AuthorityName { tenant, name };
    Ok(Json(api.confirm_issuers(caller, message).await?.into()))
}
