//! Runs the steps of an import.

use revoq_credentials::Verifier;
use revoq_credentials::login::IMPORT_REMOVAL_COMMENT;
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::crl_files_client::CrlFilesClient;
use revoq_proto::v1::crls_client::CrlsClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::passwords_client::PasswordsClient;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::settings_client::SettingsClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use tonic::Code;

use crate::api::{ControlPlaneClient, rpc};
use crate::commands::{bridges, steps};
use crate::error::Error;
use crate::mosquitto::bridges::BridgePlan;
use crate::mosquitto::findings::Findings;
use crate::mosquitto::steps::{LabelTexts, Step};

/// mosquitto rejects a CA's certificates as soon as its CRL expires.
const CRL_LOCKOUT_MS: u64 = 1_000;

/// Runs the batches in order, stops at the first failure, and returns the revision of the last change.
pub(super) async fn run(
    api: &ControlPlaneClient,
    tenant: &str,
    batches: &[Vec<Step>],
) -> Result<Option<u64>, Error> {
    steps::run(batches, async |step: &Step| send(api, tenant.to_owned(), step.clone(), &mut Vec::new()).await)
        .await
}

/// Runs the steps of each bridge. A bridge that the cluster refuses is left out.
pub(super) async fn run_bridges(
    api: &ControlPlaneClient,
    tenant: &str,
    plans: &[BridgePlan],
    findings: &mut Findings,
) -> Result<Option<u64>, Error> {
    let refusals =
        [Code::InvalidArgument, Code::FailedPrecondition, Code::PermissionDenied, Code::ResourceExhausted];
    let mut revision = None;
    for plan in plans {
        for step in plan.steps.iter().cloned() {
            let mut warnings = Vec::new();
            match send(api, tenant.to_owned(), step, &mut warnings).await {
                Err(Error::Status(status)) if refusals.contains(&status.code()) => {
                    plan.leave_out(status.message(), findings);
                    break;
                }
                result => revision = revision.max(result?),
            }
            plan.warn(warnings, findings);
        }
    }
    Ok(revision)
}

async fn send(
    api: &ControlPlaneClient,
    tenant: String,
    step: Step,
    warnings: &mut Vec<String>,
) -> Result<Option<u64>, Error> {
    Ok(Some(match step {
        Step::CreateTenant => {
            api.change(v1::CreateTenantRequest { name: tenant }, rpc!(TenantsClient::create)).await?.revision
        }
        Step::ApplyPolicy { name, text, clients } => {
            let policy = Some(v1::Policy { tenant, name, text });
            let request = v1::ApplyPolicyRequest { policy, clients: Some(clients), ..Default::default() };
            api.change(request, rpc!(PoliciesClient::apply)).await?.revision
        }
        Step::DeletePolicy { name } => {
            match api.change(v1::PolicyName { tenant, name }, rpc!(PoliciesClient::delete)).await {
                // A tenant gets no policies while an upgrade is unfinished.
                Err(Error::Status(status)) if status.code() == Code::NotFound => return Ok(None),
                deleted => deleted?.revision,
            }
        }
        Step::CreateDevice { name, labels } => {
            let request = v1::CreateDeviceRequest { tenant, name, labels: wire(labels) };
            api.change(request, rpc!(DevicesClient::create)).await?.revision
        }
        Step::LabelDevice { name, set, remove } => {
            let request = v1::SetLabelsRequest { tenant, name, set: wire(set), remove };
            api.change(request, rpc!(DevicesClient::set_labels)).await?.revision
        }
        Step::SetPassword { username, device, verifier } => {
            let verifier = Some(*verifier);
            let request = v1::SetPasswordRequest { tenant, username, device, verifier, ..Default::default() };
            api.change(request, rpc!(PasswordsClient::set)).await?.revision
        }
        Step::DisablePassword { username, device } => {
            // No password has a stored key of zeros.
            let unusable = Verifier::new(vec![0; 16], 10_000, [0; 32], [0; 32]).expect("within the limits");
            let verifier = Some((&unusable).into());
            let request = v1::SetPasswordRequest { tenant, username, device, verifier, ..Default::default() };
            api.change(request, rpc!(PasswordsClient::set)).await?.revision
        }
        Step::DeletePassword { username } => {
            delete_password(api, v1::PasswordName { tenant, username }).await?
        }
        Step::TrustAuthority { name, certificate } => {
            let request =
                v1::TrustAuthorityRequest { tenant, name, certificate: certificate.into(), first_use: None };
            api.change(request, rpc!(AuthoritiesClient::trust)).await?.revision
        }
        Step::ImportCrl { name, crl, issuer } => {
            let crl = crl.into();
            let issuer = issuer.into();
            import_crl(api, v1::ImportCrlRequest { tenant, name, crl, issuer, dry_run: false }).await?
        }
        Step::RegisterOnFirstUse { name, rule } => {
            let request = v1::SetFirstUseRequest { tenant, name, first_use: Some(rule) };
            api.change(request, rpc!(AuthoritiesClient::set_first_use)).await?.revision
        }
        Step::SetSetting { key, before, value } => {
            let request =
                v1::SetSettingRequest { key: key.into(), value: value.into(), before: Some(before) };
            api.change(request, rpc!(SettingsClient::set)).await?.revision
        }
        Step::ConfigureBridge { is_new, request, .. } => {
            let (bridge, options) = *request;
            let bridge = v1::ConfigureBridgeRequest { tenant, ..bridge };
            let response = bridges::configure(api, is_new, bridge, options).await?;
            warnings.extend(response.warnings);
            response.revision
        }
        Step::Fence => return steps::wait(api).await.map(|()| None),
    }))
}

async fn delete_password(api: &ControlPlaneClient, name: v1::PasswordName) -> Result<u64, Error> {
    let request = v1::TransitionRequest {
        transition: v1::Transition::Delete.into(),
        selector: Some(v1::Selector { selector: Some(v1::selector::Selector::Password(name)) }),
        comment: IMPORT_REMOVAL_COMMENT.to_owned(),
        ..Default::default()
    };
    Ok(api.change(request, rpc!(CredentialsClient::transition)).await?.revision)
}

async fn import_crl(api: &ControlPlaneClient, request: v1::ImportCrlRequest) -> Result<u64, Error> {
    let lockout = v1::ConfigureCrlSourceRequest {
        tenant: request.tenant.clone(),
        name: request.name.clone(),
        lockout_after_ms: Some(CRL_LOCKOUT_MS),
        ..Default::default()
    };
    api.long_change(request, rpc!(CrlFilesClient::import)).await?;
    Ok(api.long_change(lockout, rpc!(CrlsClient::configure)).await?.revision)
}

fn wire(labels: LabelTexts) -> Vec<v1::Label> {
    labels.into_iter().map(|(key, value)| v1::Label { key, value }).collect()
}
