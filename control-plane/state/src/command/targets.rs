//! Declares the tenant and device of every operation, for its audit entries.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{Selector, TenantName};

use super::Operation;
use crate::authorities::{AuthorityRequest, SubordinateOperation};
use crate::bridges::BridgeOperation;
use crate::certificates::ExpiryCommand;
use crate::certificates::renewal::RenewalCommand;
use crate::cluster::authority::AuthorityStep;
use crate::cluster::{EventSettingChange, MessageAccessChange, NewNode, SettingChange, SwitchChange};
use crate::logins::JwtStep;
use crate::recovery::RecoveryStep;
use crate::revocation::suspension::SuspensionTarget;
use crate::sso::{SsoMapping, SsoStep};
use crate::webhooks::WebhookOperation;

impl Operation {
    /// The default audit target. An entry about a selected row has that row's target instead.
    pub fn target(&self) -> AuditTarget {
        use Operation::*;
        match self {
            CreateDevice { tenant, name, .. } | SetLabels { tenant, name, .. } => {
                AuditTarget::device(tenant, name)
            }
            AddCertificate { certificate: of }
            | RecordCertificate { certificate: of }
            | RestoreCertificate { certificate: of, .. } => AuditTarget::device(&of.tenant, &of.device),
            NoteUnrecorded(of) => AuditTarget::device(&of.tenant, &of.device),
            Recall { certificate: of } => AuditTarget::device(&of.tenant, &of.device),
            SetPassword { password: of } => AuditTarget::device(&of.tenant, &of.device),
            AddToken { token: of } => AuditTarget::device(&of.tenant, &of.device),
            Renewal { command } => match command {
                RenewalCommand::SetPolicy { tenant, .. } => AuditTarget::tenant(tenant),
                RenewalCommand::CreateToken { tenant, device, .. }
                | RenewalCommand::DeleteToken { tenant, device }
                | RenewalCommand::Supersede { tenant, device, .. } => AuditTarget::device(tenant, device),
                RenewalCommand::Issue { certificate: of, .. }
                | RenewalCommand::Restore { certificate: of, .. } => {
                    AuditTarget::device(&of.tenant, &of.device)
                }
            },
            Jwt { tenant, step, .. } => match step.as_ref() {
                JwtStep::FirstUse { device } => AuditTarget::device(tenant, device),
                _ => AuditTarget::tenant(tenant),
            },
            Transition { selector, .. } | TransitionRange { selector, .. } => selector.into(),
            UndoSuspension {
                target: SuspensionTarget::Selected(selector @ Selector::Device { .. }), ..
            } => selector.into(),
            RecordRefusal { target, .. } => target.clone().unwrap_or_default(),
            JoinNode { node: NewNode { fingerprint, .. }, .. }
            | ClusterAuthority(AuthorityStep::RenewBroker { renewed: fingerprint, .. })
            | Expiry(ExpiryCommand::RenewReplica { fingerprint, .. }) => {
                AuditTarget { node_certificate: Some(*fingerprint), ..AuditTarget::default() }
            }
            _ => AuditTarget::tenant(self.tenant()),
        }
    }

    /// The tenant of an operation that concerns no device. Tenants cannot read the entries of one that is not listed.
    fn tenant(&self) -> Option<&TenantName> {
        use Operation::*;
        match self {
            CreateTenant { name: tenant }
            | CreateTenantWithPolicies { name: tenant, .. }
            | SetFirstUse { tenant, .. }
            | ConfirmIssuers { tenant, .. }
            | LinkCertificates { tenant, .. }
            | FinishLinking { tenant, .. }
            | Batch { tenant, .. }
            | UndoSuspension { tenant, .. }
            | Crl { tenant, .. }
            | SetCrlDiscovery { tenant, .. }
            | ApplyPolicy { tenant, .. }
            | SetAttachment { tenant, .. }
            | DeletePolicy { tenant, .. }
            | SetTopicMap { tenant, .. }
            | SetTenantMessageAccess(MessageAccessChange { tenant, .. })
            | Webhook(WebhookOperation { tenant, .. })
            | Bridge(BridgeOperation { tenant, .. })
            | Recovery(RecoveryStep::AwaitCrl(tenant, _))
            | Subordinate(
                SubordinateOperation::Request(AuthorityRequest { tenant, .. })
                | SubordinateOperation::Cancel(tenant, _)
                | SubordinateOperation::Complete(tenant, ..),
            ) => Some(tenant),
            CreateAuthority { authority } => Some(&authority.tenant),
            RevokeSerial { serial, .. } | RevokeUnseenSerial { serial, .. } => Some(&serial.tenant),
            ExternalKey(step) => Some(step.authority().0),
            PublishCrl(edition) => Some(&edition.tenant),
            AddAdministrator { administrator: of }
            | AddAdministratorWithin { administrator: of }
            | Expiry(ExpiryCommand::ReissueAdministrator(of)) => of.tenant.as_ref(),
            RemoveAdministratorWithin { tenant, .. }
            | ChangeSetting(SettingChange { tenant, .. })
            | SetQuota { tenant, .. }
            | SetEvents(EventSettingChange { tenant, .. })
            | SetSwitch(SwitchChange { tenant, .. })
            | Sso(
                SsoStep::Map(SsoMapping { tenant, .. })
                | SsoStep::Unmap(tenant, _)
                | SsoStep::EndSessions(tenant, _),
            ) => tenant.as_ref(),
            Sso(SsoStep::SignIn(session, _)) => session.mapping.tenant.as_ref(),
            _ => None,
        }
    }
}
