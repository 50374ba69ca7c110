//! Rebuilds the response to a repeated request from its stored outcome. Secrets are not stored, so they are absent.

use prost::Message as _;
use revoq_api::{AdminAction, ApiError, ErrorCode};
use revoq_credentials::{Outcome, Revision};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_replica::Error;
use revoq_state::query;

use super::{EncodedCall, decode};
use crate::admin::AdminOperations;

/// The kinds of response that can be rebuilt.
#[derive(Clone, Copy)]
pub(super) enum Recall {
    Change,
    Transition,
    Device,
    Password,
    Token,
    ApiToken,
    IssuedCertificate,
    RegisteredCertificate,
    Authority,
    NewWebhook,
    UpdatedWebhook,
    Bridge,
}

impl Recall {
    /// An operation that is listed here must make its change with `change_idempotently`.
    pub(super) fn of(action: AdminAction) -> Option<Recall> {
        use AdminAction as A;
        Some(match action {
            A::CreateTenant | A::SetLabels | A::SetFirstUse | A::ConfirmIssuers => Recall::Change,
            A::ApplyPolicy | A::AttachPolicy | A::DeletePolicy => Recall::Change,
            A::Transition => Recall::Transition,
            A::CreateDevice => Recall::Device,
            A::SetPassword => Recall::Password,
            A::CreateToken => Recall::Token,
            A::CreateAccess => Recall::ApiToken,
            A::IssueCertificate | A::SignCertificate => Recall::IssuedCertificate,
            A::RegisterCertificate => Recall::RegisteredCertificate,
            A::CreateAuthority | A::TrustAuthority => Recall::Authority,
            A::CreateWebhook => Recall::NewWebhook,
            A::UpdateWebhook => Recall::UpdatedWebhook,
            A::CreateBridge | A::UpdateBridge => Recall::Bridge,
            _ => return None,
        })
    }
}

impl AdminOperations {
    /// Returns the encoded response. Also performs the steps that follow the commit, because the first attempt may
    /// have failed in them, or may still be running.
    pub(super) async fn recall(
        &self,
        recall: Recall,
        call: &EncodedCall,
        outcome: Outcome,
    ) -> Result<Vec<u8>, ApiError> {
        let revision = outcome.revision.0;
        Ok(match recall {
            Recall::Change => v1::ChangeResponse { revision, warnings: Vec::new() }.encode_to_vec(),
            Recall::Transition => {
                let Outcome { changed: credentials, unchanged, .. } = outcome;
                v1::TransitionResponse { revision, credentials, unchanged, ..Default::default() }
                    .encode_to_vec()
            }
            Recall::Device => {
                let v1::CreateDeviceRequest { tenant, name, .. } = decode(&call.request);
                let device = self.show_device(v1::DeviceName { tenant, name }).await?.device;
                v1::CreateDeviceResponse { device, revision }.encode_to_vec()
            }
            Recall::Password => {
                let password = self.show_password(password_name(call)).await?;
                v1::SetPasswordResponse { password: Some(password), revision }.encode_to_vec()
            }
            Recall::Token => {
                let id = outcome.token.ok_or_else(gone)?.to_string();
                let token = Some(self.show_token(v1::ShowTokenRequest { id }).await?);
                v1::CreateTokenResponse { token, text: String::new(), revision }.encode_to_vec()
            }
            Recall::ApiToken => self.recall_api_token(call, revision).await?.encode_to_vec(),
            Recall::IssuedCertificate => self.recall_issued(call, outcome).await?.encode_to_vec(),
            Recall::RegisteredCertificate => {
                let certificate = Some(self.recall_certificate(outcome).await?);
                v1::RegisterCertificateResponse { certificate, revision }.encode_to_vec()
            }
            Recall::Authority => self.recall_authority(call, outcome.revision).await?.encode_to_vec(),
            Recall::NewWebhook => {
                let revision = self.finish_webhook(new_webhook(call), outcome.revision).await?.0;
                v1::WebhookChange { revision, ..Default::default() }.encode_to_vec()
            }
            Recall::UpdatedWebhook => v1::WebhookChange { revision, ..Default::default() }.encode_to_vec(),
            Recall::Bridge => {
                let revision = match bridge_with_rules(call) {
                    Some(bridge) => self.finish_bridge(bridge, outcome.revision).await?.0,
                    None => revision,
                };
                v1::ChangeResponse { revision, warnings: Vec::new() }.encode_to_vec()
            }
        })
    }

    async fn recall_api_token(
        &self,
        call: &EncodedCall,
        revision: u64,
    ) -> Result<v1::CreateAccessResponse, ApiError> {
        let v1::CreateAccessRequest { name, tenant, .. } = decode(&call.request);
        let all = self.list_administrators(v1::ListAdministratorsRequest {}).await?.administrators;
        let token = all.iter().find(|one| one.by_token && one.name == name && one.tenant == tenant);
        let not_after_ms = token.ok_or_else(gone)?.not_after_ms;
        Ok(v1::CreateAccessResponse { revision, token: String::new(), not_after_ms })
    }

    async fn recall_certificate(&self, outcome: Outcome) -> Result<v1::Certificate, ApiError> {
        let id = Selector::CertificateId(outcome.certificate.ok_or_else(gone)?.to_string());
        Ok(self.show_certificate(v1::Selector { selector: Some(id) }).await?)
    }

    async fn recall_issued(
        &self,
        call: &EncodedCall,
        outcome: Outcome,
    ) -> Result<v1::IssueCertificateResponse, ApiError> {
        let certificate = self.recall_certificate(outcome).await?;
        let tenant = parse("tenant", &certificate.tenant)?;
        let name = parse("authority", &certificate.authority)?;
        let reader = self.read_in(call.action, &tenant).await?;
        let authority = query::authority(&reader, &tenant, &name).map_err(Error::from)?.ok_or_else(gone)?;
        let mut chain = vec![certificate.der.clone()];
        chain.extend(authority.chain().map(bytes::Bytes::copy_from_slice));
        Ok(v1::IssueCertificateResponse {
            chain,
            ends_with_authority: certificate.not_after_ms == authority.not_after.0,
            certificate: Some(certificate),
            revision: outcome.revision.0,
            ..Default::default()
        })
    }

    async fn recall_authority(
        &self,
        call: &EncodedCall,
        revision: Revision,
    ) -> Result<v1::CreateAuthorityResponse, ApiError> {
        let named = if call.action != AdminAction::TrustAuthority {
            // The request with a key has the same first fields.
            let v1::CreateAuthorityRequest { tenant, name, .. } = decode(&call.request);
            v1::AuthorityName { tenant, name }
        } else {
            let v1::TrustAuthorityRequest { tenant, name, .. } = decode(&call.request);
            v1::AuthorityName { tenant, name }
        };
        let tenant = parse("tenant", &named.tenant)?;
        let name = parse("name", &named.name)?;
        let revision = self.finish_authority(named, revision).await?.0;
        let reader = self.read_in(call.action, &tenant).await?;
        let authority = query::authority(&reader, &tenant, &name).map_err(Error::from)?.ok_or_else(gone)?;
        let linked = match authority.sealed_key {
            Some(_) => 0,
            None => query::authority_count(&reader, &tenant, &name).map_err(Error::from)?,
        };
        let authority = Some((&authority).into());
        Ok(v1::CreateAuthorityResponse { authority, revision, linked, ..Default::default() })
    }
}

fn password_name(call: &EncodedCall) -> v1::PasswordName {
    let v1::SetPasswordRequest { tenant, username, .. } = decode(&call.request);
    v1::PasswordName { tenant, username }
}

fn new_webhook(call: &EncodedCall) -> v1::WebhookName {
    let v1::CreateWebhookRequest { tenant, name, .. } = decode(&call.request);
    v1::WebhookName { tenant, name }
}

/// Returns the bridge, if the request sets its rules.
fn bridge_with_rules(call: &EncodedCall) -> Option<v1::BridgeName> {
    let v1::ConfigureBridgeRequest { tenant, name, rules, .. } = decode(&call.request);
    (!rules.is_empty()).then_some(v1::BridgeName { tenant, name })
}

fn gone() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "the resource was created, but has since been deleted")
}
