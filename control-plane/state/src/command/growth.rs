//! Declares how far each operation can grow the state, which decides whether it may use a low disk.
//!
//! Only the proposer reads this, so it can change in any release. No match has a wildcard, so a new operation or step
//! does not compile until it is classified.

use revoq_credentials::{Selector, TenantName, Transition};

use super::{ExternalKeyStep, Operation};
use crate::authorities::SubordinateOperation;
use crate::bridges::BridgeStep;
use crate::certificates::ExpiryCommand;
use crate::certificates::renewal::RenewalCommand;
use crate::cluster::SignInStep;
use crate::logins::JwtStep;
use crate::revocation::crl::CrlStep;
use crate::sso::SsoStep;
use crate::webhooks::WebhookStep;
use Growth::{Addition, Removal, Repeatable, Upkeep};

/// How far an operation can grow the state, from the most essential kind to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Growth {
    /// The work of the cluster itself, or of a cluster administrator.
    Upkeep,
    /// Denies or deletes something that is stored. Without additions, only finitely many have an effect.
    Removal,
    /// Needed to deny access or to free space, but a tenant can repeat it with an effect indefinitely.
    Repeatable,
    /// Adds data, or makes another removal possible.
    Addition,
}

impl Operation {
    /// Classifies the operation.
    pub fn growth(&self) -> Growth {
        use Operation::*;
        match self {
            CreateTenant { .. } | CreateTenantWithPolicies { .. } => Addition,
            CreateDevice { .. } | SetLabels { .. } | AddCertificate { .. } => Addition,
            CreateAuthority { .. } | ConfirmIssuers { .. } | SetPassword { .. } | AddToken { .. } => Addition,
            SetFirstUse { first_use, .. } => addition_if(first_use.is_some()),
            Subordinate(SubordinateOperation::Request(_) | SubordinateOperation::Complete(..)) => Addition,
            Subordinate(SubordinateOperation::Cancel(..)) => Removal,
            // Denials reach certificates through links, and relying parties through published CRLs.
            LinkCertificates { .. } | FinishLinking { .. } | PublishCrl(_) => Upkeep,
            ExternalKey(step) => of_external_key(step),
            RecordCertificate { .. } => Repeatable,
            Batch { operations, .. } => operations.iter().map(Operation::growth).max().unwrap_or(Removal),
            RecordUsage { .. } | NoteUnrecorded(_) => Upkeep,
            Expiry(ExpiryCommand::BuildIndex | ExpiryCommand::RenewReplica { .. }) => Upkeep,
            Expiry(ExpiryCommand::ReissueAdministrator(of)) => in_tenant(of.tenant.as_ref(), Repeatable),
            Renewal { command } => of_renewal(command),
            Jwt { step, .. } => of_jwt(step),
            Transition { transition, .. } | TransitionRange { transition, .. } => of_transition(*transition),
            UndoSuspension { .. } => Addition,
            // A tenant has a limited number of these.
            RevokeSerial { .. } => Removal,
            RevokeUnseenSerial { .. } => Repeatable,
            Crl { step, .. } => of_crl(step),
            SetCrlDiscovery { enabled, .. } => addition_if(*enabled),
            ApplyPolicy { .. } => Addition,
            SetAttachment { attached: adds, .. } | SetTopicMap { set: adds, .. } => addition_if(*adds),
            DeletePolicy { .. } => Removal,
            Webhook(change) => match change.step {
                WebhookStep::Create(..) => Addition,
                WebhookStep::Update(..) => Repeatable,
                WebhookStep::Delete => Removal,
            },
            Bridge(change) => match change.step {
                BridgeStep::Create(..) => Addition,
                BridgeStep::Update(..) => Repeatable,
                BridgeStep::Delete => Removal,
            },
            Initialize { .. } | CreateJoinToken { .. } | JoinNode { .. } | RemoveNode { .. } => Upkeep,
            SetNodeAddress { .. } | FenceNode { .. } | KeepFences { .. } | FoundMessages { .. } => Upkeep,
            Resize { .. } | SetDrain { .. } | Rebalance { .. } => Upkeep,
            AddAdministrator { administrator } | AddAdministratorWithin { administrator } => {
                in_tenant(administrator.tenant.as_ref(), Addition)
            }
            RemoveAdministrator { .. } | RemoveAdministratorWithin { .. } => Removal,
            SignIn { step: SignInStep::Offer { .. } | SignInStep::Redeem { .. } } => Repeatable,
            SignIn { step: SignInStep::Use { .. } } => Upkeep,
            SignIn { step: SignInStep::End { .. } } => Removal,
            Sso(step) => of_sso(step),
            ChangeSetting(change) => match change.released_operation() {
                Some(released) => released.growth(),
                None => in_tenant(change.tenant.as_ref(), Repeatable),
            },
            SetSetting { .. } | WithholdPayloads { .. } | SetTopicToken { .. } => Upkeep,
            SetQuota { tenant, .. } => in_tenant(tenant.as_ref(), Repeatable),
            SetEvents(change) => in_tenant(change.tenant.as_ref(), Addition),
            SetSwitch(change) => in_tenant(change.tenant.as_ref(), Addition),
            SetTenantMessageAccess(_) => Addition,
            SetControlSetting(_) | UseFeature { .. } | RotateTicketKeys { .. } | RotateKey { .. } => Upkeep,
            AdoptDefaults { .. } | IndexKeys {} => Upkeep,
            ClusterAuthority(_) | PruneAudit { .. } | Repair {} | MigrateToFormat4 { .. } => Upkeep,
            Restore { .. } | NoteReplay { .. } | Recall { .. } | RestoreCertificate { .. } => Upkeep,
            Recovery(_) => Upkeep,
            // An action such as a purge or a backup is not performed unless it is audited.
            RecordRefusal { code, .. } if code == "ok" => {
                in_tenant(self.target().tenant.as_ref(), Repeatable)
            }
            // It has no effect, so it is omitted instead of replacing the caller's error.
            RecordRefusal { .. } => Removal,
        }
    }

    /// Whether the operation only denies, disables or deletes something, so that no quota may refuse it.
    pub fn is_withdrawal(&self) -> bool {
        use Operation::*;
        match self {
            Batch { operations, .. } => operations.iter().all(Operation::is_withdrawal),
            RevokeUnseenSerial { .. } => true,
            Jwt { step, .. } if matches!(**step, JwtStep::RemoveKey { .. } | JwtStep::RevokeId { .. }) => {
                true
            }
            SetFirstUse { first_use: None, .. } | SetCrlDiscovery { enabled: false, .. } => true,
            SetAttachment { attached: false, .. } | SetTopicMap { set: false, .. } => true,
            Renewal { .. } => matches!(self.growth(), Removal | Repeatable),
            _ => self.growth() == Removal,
        }
    }

    /// Whether the operation selects credentials by a rule, which may be stored even if nothing matches it.
    pub(crate) fn selects_by_rule(&self) -> bool {
        matches!(
            self,
            Operation::Transition { selector: Selector::Label { .. } | Selector::IssuedBefore { .. }, .. }
        )
    }
}

/// For an operation that enables or disables something.
fn addition_if(enables: bool) -> Growth {
    if enables { Addition } else { Repeatable }
}

/// For an operation that concerns either a tenant or the whole cluster.
fn in_tenant(tenant: Option<&TenantName>, growth: Growth) -> Growth {
    tenant.map_or(Upkeep, |_| growth)
}

fn of_transition(transition: Transition) -> Growth {
    match transition {
        Transition::Suspend | Transition::Revoke(_) | Transition::Delete => Removal,
        // Otherwise suspensions and reactivations could alternate indefinitely.
        Transition::Reactivate => Addition,
    }
}

fn of_external_key(step: &ExternalKeyStep) -> Growth {
    match step {
        ExternalKeyStep::Create(..) | ExternalKeyStep::Request(..) => Addition,
        ExternalKeyStep::Responder(_) | ExternalKeyStep::Crl(..) => Upkeep,
    }
}

fn of_renewal(command: &RenewalCommand) -> Growth {
    match command {
        RenewalCommand::SetPolicy { policy, .. } => addition_if(policy.is_some()),
        RenewalCommand::CreateToken { .. } | RenewalCommand::Issue { .. } => Addition,
        RenewalCommand::DeleteToken { .. } | RenewalCommand::Supersede { .. } => Removal,
        RenewalCommand::Restore { .. } => Upkeep,
    }
}

fn of_jwt(step: &JwtStep) -> Growth {
    match step {
        JwtStep::Create { .. } | JwtStep::FirstUse { .. } => Addition,
        JwtStep::Update { .. } | JwtStep::Fetched { .. } | JwtStep::FetchFailed { .. } => Repeatable,
        JwtStep::RemoveKey { .. } | JwtStep::RevokeId { .. } => Repeatable,
        JwtStep::Transition { transition, .. } => of_transition(*transition),
    }
}

fn of_crl(step: &CrlStep) -> Growth {
    use CrlStep::*;
    match step {
        Configure { .. } | Reset {} | RecordFailure { .. } | DescribeScope { .. } => Repeatable,
        Begin { .. } | Write { .. } | Finish { .. } => Repeatable,
        Remove {} => Removal,
        UpdateLockout {} | Sweep { .. } | Rematch { .. } | Expect { .. } | Recall { .. } => Upkeep,
        IfUnchanged { step, .. } => of_crl(step),
    }
}

fn of_sso(step: &SsoStep) -> Growth {
    match step {
        SsoStep::Configure(_) | SsoStep::Use(_) => Upkeep,
        SsoStep::Map(mapping) => in_tenant(mapping.tenant.as_ref(), Addition),
        SsoStep::SignIn(session, _) => in_tenant(session.mapping.tenant.as_ref(), Repeatable),
        SsoStep::Remove | SsoStep::Unmap(..) | SsoStep::SignOut(_) | SsoStep::EndSessions(..) => Removal,
    }
}
