//! Declares the audit text, the features and the replay rule of every operation.
//!
//! The table has no wildcard, so an operation without a row does not compile. Released rows are frozen: replicas
//! of all releases must write the same audit entries, and mark the same features as in use.

use revoq_credentials::records::node_fence::NODE_FENCE_ACTION;
use revoq_credentials::settings::{released, table};
use revoq_credentials::{
    Attachment, Feature, Fingerprint, FirstUse, LabelValue, NodeFenceStep, RevocationReason, Selector,
    Transition, audit, settings,
};

use super::{ExternalKeyStep, Operation};
use crate::audit::transition_action;
use crate::authorities::SubordinateOperation;
use crate::bridges::{BridgeOperation, BridgeStep};
use crate::certificates::renewal::{RenewalCommand, RenewalProof};
use crate::certificates::{ExpiryCommand, NewCertificate, RENEW_REPLICA_ACTION, certificate_subject};
use crate::cluster::authority::AuthorityStep;
use crate::cluster::key_rotation::KeyRotationStep;
use crate::cluster::{SignInStep, authority, key_rotation};
use crate::recovery::RecoveryStep;
use crate::revocation::crl;
use crate::revocation::suspension::SuspensionTarget;
use crate::sso::SsoStep;
use crate::webhooks::{WebhookOperation, WebhookStep};

/// The operation that an audit entry stores, so that a recovered cluster can [replay](crate::recovery::replay) it.
/// It must contain no secret.
pub(crate) enum Replay {
    /// None. A replay reports the entry as lost, unless it skips the action.
    Never,
    /// The operation itself.
    Itself,
    /// Another operation.
    As(Operation),
    /// Another operation, but only if the entry has a previous state.
    IfReplacing(Operation),
}

/// Each row is `pattern => action, subject, [features], replay;`. A feature may be an `Option`.
macro_rules! declare {
    ($($pattern:pat => $action:expr, $subject:expr, [$($feature:expr),*], $replay:expr;)*) => {
        #[expect(unused_variables, reason = "each column uses only some of a row's bindings")]
        impl Operation {
            /// The action name in events and in the audit log.
            pub fn action(&self) -> &str {
                match self { $($pattern => $action,)* }
            }

            /// The subject for the audit log.
            pub fn subject(&self) -> String {
                match self { $($pattern => $subject.to_string(),)* }
            }

            /// The features that a replica needs to apply the operation. Empty if every release can apply it.
            pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
                use Feature::*;
                let features = match self { $($pattern => vec![$(Option::<Feature>::from($feature)),*],)* };
                features.into_iter().flatten()
            }

            pub(crate) fn replay(&self) -> Replay {
                use Replay::*;
                match self { $($pattern => $replay,)* }
            }
        }
    };
}

declare! {
    // Tenants
    Self::CreateTenant { name } => "tenant.create", format!("tenant {name}"), [], Itself;
    Self::CreateTenantWithPolicies { name, .. } => "tenant.create", format!("tenant {name}"), [Format8], Itself;
    Self::CreateDevice { tenant, name, labels } =>
        "device.create", format!("device {tenant}/{name}"),
        [labels.values().find_map(for_label), name.feature()], Itself;
    Self::SetLabels { tenant, name, .. } =>
        "device.label", format!("device {tenant}/{name}"), [DeviceLabels], Itself;

    // Authorities
    Self::CreateAuthority { authority: new } =>
        if new.sealed_key.is_some() { "authority.create" } else { "authority.trust" },
        format!("authority {}/{}", new.tenant, new.name),
        [
            for_rule_labels(&new.first_use), new.first_use.as_ref().and(Some(FirstUse)), for_options(&new.first_use),
            for_rule_fields(&new.first_use)
        ],
        if new.sealed_key.is_some() { Never } else { Itself };
    Self::SetFirstUse { tenant, authority, first_use } =>
        "authority.registration", format!("authority {tenant}/{authority}"),
        [for_rule_labels(first_use), FirstUse, for_options(first_use), for_rule_fields(first_use)], Itself;
    Self::ConfirmIssuers { tenant, authority } =>
        "authority.confirm-issuers", format!("authority {tenant}/{authority}"), [DerivedDenials], Itself;
    Self::LinkCertificates { tenant, authority, .. } =>
        "authority.link", format!("authority {tenant}/{authority}"), [LinkedCertificates], Never;
    Self::FinishLinking { tenant, authority, .. } =>
        "authority.link", format!("authority {tenant}/{authority}"), [DurableRevocation], Never;
    Self::Subordinate(step @ SubordinateOperation::Request(_)) =>
        "authority.request", step.subject(), [SubordinateAuthorities], Never;
    Self::Subordinate(step @ SubordinateOperation::Cancel(..)) =>
        "authority.cancel-request", step.subject(), [SubordinateAuthorities], Itself;
    Self::Subordinate(step @ SubordinateOperation::Complete(..)) =>
        "authority.complete", step.subject(), [SubordinateAuthorities], Itself;
    Self::ExternalKey(step) =>
        step.action(), step.subject(),
        [Format7, matches!(step, ExternalKeyStep::Request(..)).then_some(SubordinateAuthorities)], Never;
    Self::NoteUnrecorded(found) =>
        "certificate.unrecorded", format!("device {}/{}", found.tenant, found.device), [Format7], Itself;

    // Certificates
    Self::AddCertificate { certificate: new } =>
        new.action(), new.subject(),
        [
            new.registration.as_ref().and(Some(LinkedCertificates)), for_derived_labels(new),
            new.device.feature(), new.taken.as_ref().and(Some(FirstUse))
        ],
        Itself;
    Self::RecordCertificate { certificate } => "recall", certificate.subject(), [DerivedDenials], Itself;
    Self::Batch { tenant, operations, part_of } =>
        operations.last().map_or("batch", Self::action), format!("certificates of tenant {tenant}"),
        [Batches, part_of.and(Some(Format7))], Never;
    Self::RecordUsage { used, .. } => "activate", format!("{} credentials", used.len()), [], Never;
    Self::Expiry(ExpiryCommand::BuildIndex) => "expiry.index", "cluster", [ExpiryIndex], Never;
    Self::Expiry(ExpiryCommand::RenewReplica { node, .. }) =>
        RENEW_REPLICA_ACTION, format!("node {node}"), [CertificateReissue], Never;
    Self::Expiry(ExpiryCommand::ReissueAdministrator(new)) =>
        "administrator.reissue", format!("administrator {}", new.full_name()), [CertificateReissue], Itself;
    Self::Renewal { command: RenewalCommand::SetPolicy { tenant, policy } } =>
        if policy.is_some() { "renewal.enable" } else { "renewal.disable" }, format!("tenant {tenant}"),
        [Renewal], Itself;
    Self::Renewal { command: RenewalCommand::CreateToken { tenant, device, .. } } =>
        "enrolment-token.create", format!("device {tenant}/{device}"), [Renewal], Never;
    Self::Renewal { command: RenewalCommand::DeleteToken { tenant, device } } =>
        "enrolment-token.delete", format!("device {tenant}/{device}"), [Renewal], Never;
    Self::Renewal { command: RenewalCommand::Issue { certificate, proof: RenewalProof::Certificate(_) } } =>
        "renew", certificate.subject(), [Renewal], Itself;
    Self::Renewal { command: RenewalCommand::Issue { certificate, proof: RenewalProof::Token(_) } } =>
        "enrol", certificate.subject(), [Renewal], Itself;
    Self::Renewal { command: RenewalCommand::Restore { certificate, .. } } =>
        "recall", certificate.subject(), [Renewal], Itself;
    Self::Renewal { command: RenewalCommand::Supersede { tenant, device, certificate, .. } } =>
        "revoke", certificate_subject(*certificate, tenant, device), [Renewal],
        // Unconditional, so that the certificate stays revoked even if its successor cannot be restored.
        As(transition_of(Transition::Revoke(RevocationReason::Superseded), Selector::Id(*certificate)));

    // Logins
    Self::SetPassword { password: new } =>
        "password.set", new, [new.verifier.feature(), new.device.feature(), new.username.feature()],
        // The previous password must stay invalid, and the new one is secret.
        IfReplacing(transition_of(
            Transition::Delete,
            Selector::Password { tenant: new.tenant.clone(), username: new.username.clone() },
        ));
    Self::AddToken { token } => "token.add", token, [Login, token.device.feature()], Never;
    Self::Jwt { tenant, issuer, step } =>
        step.action(), step.subject(tenant, issuer),
        [
            Jwt, step.has_variant().then_some(JwtVariants), step.has_authorization().then_some(OutboundAuthorization),
            DurableRevocation
        ],
        As(step.for_replay().on(tenant, issuer));

    // Revocation
    Self::Transition { selector, transition, .. } =>
        transition_action(*transition), selector, [for_selector(selector)], Itself;
    Self::TransitionRange { selector, transition, .. } => transition_action(*transition), selector, [Format7], Itself;
    Self::UndoSuspension { target: SuspensionTarget::Selected(selector), .. } =>
        "reactivate", selector, [Format7], As(transition_of(Transition::Reactivate, selector.clone()));
    Self::UndoSuspension { tenant, target: SuspensionTarget::Jwt(device), .. } =>
        "reactivate", format!("JWT identity of device {tenant}/{device}"), [Format7], Never;
    Self::UndoSuspension { tenant, target: SuspensionTarget::Cutoff(_), .. } =>
        "reactivate", format!("unregistered certificates of tenant {tenant}"), [Format8], Never;
    Self::RevokeSerial { serial, .. } => "revoke", serial, [DurableRevocation], Itself;
    Self::RevokeUnseenSerial { serial, .. } => "revoke", serial, [Batches], Itself;
    Self::Crl { tenant, source, step } =>
        step.action(), crl::subject(tenant, source),
        [RevocationLists, step.needs_format_4().then_some(DerivedDenials), DurableRevocation],
        step.for_replay().map_or(Never, |step| As(step.on(tenant, source)));
    Self::SetCrlDiscovery { tenant, .. } =>
        "crl.discovery", format!("tenant {tenant}"), [RevocationLists], Itself;
    Self::PublishCrl(new) =>
        "authority.crl", format!("authority {}/{}", new.tenant, new.authority), [PublishedRevocation], Never;

    // Policies
    Self::ApplyPolicy { tenant, policy, attachment, beside } =>
        "policy.apply", format!("policy {tenant}/{}", policy.name),
        [
            Policies, attachment.iter().chain(beside.iter().map(|it| &it.attachment)).find_map(for_attached_label),
            policy.feature(), policy.has_anonymous_condition().then_some(AnonymousCondition),
            policy.has_limits().then_some(Format5), policy.has_fallback().then_some(Format8)
        ],
        Never;
    Self::SetAttachment { tenant, policy, attachment: to, attached } =>
        if *attached { "policy.attach" } else { "policy.detach" }, format!("policy {tenant}/{policy}"),
        [Policies, if let Attachment::Device(name) = to { name.feature() } else { for_attached_label(to) }],
        Never;
    Self::DeletePolicy { tenant, policy } =>
        "policy.delete", format!("policy {tenant}/{policy}"), [Policies], Never;
    Self::SetTopicMap { tenant, map, set } =>
        if *set { "topic-map.set" } else { "topic-map.delete" }, format!("topic map {tenant}/{}", map.theirs()),
        [Policies, map.feature()], Never;

    // Webhooks
    Self::Webhook(change @ WebhookOperation { step: WebhookStep::Create(_, options), .. }) =>
        "webhook.create", change.subject(),
        [Webhooks, options.sealed_authorization.as_ref().and(Some(OutboundAuthorization))], Never;
    Self::Webhook(change @ WebhookOperation { step: WebhookStep::Update(options), .. }) =>
        "webhook.update", change.subject(),
        [Webhooks, options.sealed_authorization.as_ref().and(Some(OutboundAuthorization))], Never;
    Self::Webhook(change @ WebhookOperation { step: WebhookStep::Delete, .. }) =>
        "webhook.delete", change.subject(), [Webhooks], Itself;

    // Bridges
    Self::Bridge(change @ BridgeOperation { step: BridgeStep::Create(config, _), .. }) =>
        "bridge.create", change.subject(), [Webhooks, Bridges, config.options.as_ref().and(Some(Format5))], Never;
    Self::Bridge(change @ BridgeOperation { step: BridgeStep::Update(config, ..), .. }) =>
        "bridge.update", change.subject(), [Bridges, config.options.as_ref().and(Some(Format5))], Never;
    Self::Bridge(change @ BridgeOperation { step: BridgeStep::Delete, .. }) =>
        "bridge.delete", change.subject(), [Bridges], Itself;

    // Cluster: nodes
    Self::Initialize { cluster, .. } => "initialize", format!("cluster {}", cluster.name), [], Never;
    Self::CreateJoinToken { token } => "token.create", format!("join token for a {}", token.kind), [], Never;
    Self::JoinNode { node, .. } => "node.join", format!("{} {}", node.kind, node.name), [], Never;
    Self::RemoveNode { node } => "node.remove", format!("node {node}"), [], Itself;
    Self::SetNodeAddress { node, .. } => "node.address", format!("node {node}"), [Mesh], Never;
    Self::FenceNode { node, step: NodeFenceStep::Begin | NodeFenceStep::Complete(_) | NodeFenceStep::Reverse } =>
        NODE_FENCE_ACTION, format!("node {node}"), [NodeFencing], Never;
    Self::FenceNode { node, step: NodeFenceStep::DeclareDead(_) } =>
        "node.declare-dead", format!("node {node}"), [NodeFencing], Never;
    Self::FenceNode { node, step: NodeFenceStep::Remove } =>
        "node.remove", format!("node {node}"), [NodeFencing], As(Self::RemoveNode { node: *node });
    Self::KeepFences { .. } => "fences.keep", "fences", [Access], Never;
    Self::FoundMessages { .. } => "messages.found", "messages", [Messages], Never;
    Self::Resize { .. } => "cluster.resize", "replicas", [Resize], Never;
    Self::SetDrain { node, duration_ms: Some(_) } => "node.drain", format!("node {node}"), [Drain], Never;
    Self::SetDrain { node, duration_ms: None } => "node.undrain", format!("node {node}"), [Drain], Never;
    Self::Rebalance { .. } => "node.rebalance", "broker nodes", [Drain], Never;

    // Cluster: administrators
    Self::AddAdministrator { administrator: new } =>
        "administrator.add", format!("administrator {}", new.full_name()),
        [new.shows.and(Some(Access)).or(new.tenant.as_ref().and(Some(TenantAdministrators))), new.role.feature()],
        Itself;
    Self::AddAdministratorWithin { administrator: new } =>
        "administrator.add", format!("administrator {}", new.full_name()), [TenantScope, new.role.feature()], Itself;
    Self::RemoveAdministrator { name } => "administrator.remove", format!("administrator {name}"), [], Itself;
    Self::RemoveAdministratorWithin { tenant: None, name } =>
        "administrator.remove", format!("administrator {name}"), [TenantScope], Itself;
    Self::RemoveAdministratorWithin { tenant: Some(tenant), name } =>
        "administrator.remove", format!("administrator {tenant}/{name}"), [TenantScope], Itself;
    Self::SignIn { step: SignInStep::Offer { .. } } => "console.link", "console", [Access], Never;
    Self::SignIn { step: SignInStep::Redeem { .. } } => "console.sign-in", "console", [Access], Never;
    Self::SignIn { step: SignInStep::Use { .. } } => "console.use", "console", [Access], Never;
    Self::SignIn { step: SignInStep::End { .. } } => "console.sign-out", "console", [Access], Never;

    // Cluster: settings and keys
    Self::ChangeSetting(change) =>
        "setting.set", change.subject(), [Format7, table::find(&change.key).and_then(|of| of.feature)], Itself;
    Self::SetSetting { key, before, .. } =>
        "setting.set", format!("setting {key}"),
        [feature_of_field(key), before.as_ref().and(Some(Access))], Itself;
    Self::WithholdPayloads { .. } =>
        "setting.set", "setting message_access", [WithheldPayloads], Itself;
    Self::SetQuota { tenant, key, .. } => "setting.set", settings::subject(tenant.as_ref(), key), [Quotas], Itself;
    Self::SetControlSetting(change) =>
        "setting.set", change.subject(), [table::find(&change.key).and_then(|of| of.feature)], Itself;
    // Fence events need the stored fences of `Access`.
    Self::SetEvents(change) => "setting.set", change.subject(), [Events, Access], Itself;
    Self::SetSwitch(change) => "setting.set", change.subject(), [change.switch.setting().feature], Itself;
    Self::SetTenantMessageAccess(change) => "setting.set", change.subject(), [Format6], Itself;
    Self::SetTopicToken { .. } => "setting.set", "setting topic_token", [Format6], Itself;
    Self::UseFeature { name } =>
        "feature.use", format!("feature {name}"), [Feature::ALL.into_iter().find(|of| of.name() == name)], Never;
    Self::RotateTicketKeys { .. } => "ticket-keys.rotate", "ticket keys", [], Never;
    // An earlier backup brings back the retired key, so the restored cluster rotates it again.
    Self::RotateKey { .. } =>
        "key.rotate", key_rotation::SUBJECT, [KeyRotation], As(Self::RotateKey { step: KeyRotationStep::Begin });
    Self::ClusterAuthority(AuthorityStep::Renew(_)) =>
        "cluster.renew-authority", authority::SUBJECT, [AuthorityRenewal], Never;
    Self::ClusterAuthority(AuthorityStep::RenewBroker { node, .. } | AuthorityStep::Confirm { node, .. }) =>
        "node.renew", format!("node {node}"), [AuthorityRenewal], Never;
    Self::ClusterAuthority(AuthorityStep::Retire { .. }) =>
        "cluster.retire-authority", authority::SUBJECT, [AuthorityRenewal], Never;

    // Cluster: recovery
    Self::Restore { .. } => "restore", "cluster", [Restore], Never;
    Self::NoteReplay { .. } => "replay", "cluster", [Restore], Never;
    Self::Recall { certificate: of } =>
        "recall", certificate_subject(of.id, &of.tenant, &of.device), [Restore, of.device.feature()], Itself;
    Self::RestoreCertificate { certificate: new, .. } =>
        "recall", new.subject(),
        [DurableRevocation, for_derived_labels(new), new.device.feature(), new.taken.as_ref().and(Some(FirstUse))],
        Itself;
    Self::Recovery(RecoveryStep::Force { .. }) => "recovery.force", "cluster", [], Never;
    Self::Recovery(RecoveryStep::NoteReport { .. }) => "recovery.report", "cluster", [DerivedDenials], Never;
    Self::Recovery(RecoveryStep::OpenWithoutLoss) => "cluster.open", "cluster", [Format5], Never;
    Self::Recovery(RecoveryStep::ConfirmTime) => "recovery.confirm-time", "cluster", [DerivedDenials], Never;
    Self::Recovery(RecoveryStep::NoteCertificate(..) | RecoveryStep::NoteReplay(_)) =>
        "replay", "cluster", [DerivedDenials], Never;
    Self::Recovery(RecoveryStep::Deny(of)) =>
        "recovery.deny", format!("credential with fingerprint {}", of.fingerprint), [DerivedDenials], Itself;
    Self::Recovery(RecoveryStep::AwaitCrl(tenant, source)) =>
        "recovery.deny", crl::subject(tenant, source), [DerivedDenials], Itself;
    Self::Recovery(RecoveryStep::Announce(ca)) =>
        "recovery.deny", format!("intermediate {} of tenant {}", Fingerprint::of(&ca.der), ca.tenant),
        [DerivedDenials], Itself;

    // Single sign-on. The console shows the stored fences of `Access`.
    Self::Sso(step @ SsoStep::Configure(_)) => "sso.configure", step.subject(), [SingleSignOn], Never;
    Self::Sso(step @ SsoStep::Remove) => "sso.remove", step.subject(), [SingleSignOn], Itself;
    Self::Sso(step @ SsoStep::Map(mapping)) =>
        "sso.map", step.subject(), [SingleSignOn, mapping.role.feature()], Never;
    Self::Sso(step @ SsoStep::Unmap(..)) => "sso.unmap", step.subject(), [SingleSignOn], Itself;
    Self::Sso(step @ SsoStep::SignIn(..)) => "console.sign-in", step.subject(), [SingleSignOn, Access], Never;
    Self::Sso(step @ SsoStep::Use(_)) => "console.use", step.subject(), [SingleSignOn], Never;
    Self::Sso(step @ SsoStep::SignOut(_)) => "console.sign-out", step.subject(), [SingleSignOn], Never;
    Self::Sso(step @ SsoStep::EndSessions(..)) => "sso.sign-out", step.subject(), [SingleSignOn], Never;

    // Audit
    Self::RecordRefusal { action, subject, .. } => action, subject, [], Never;
    Self::PruneAudit { .. } => audit::PRUNE_ACTION, "audit log", [AuditRetention], Never;

    // Older formats
    Self::AdoptDefaults { .. } => "cluster.defaults", "cluster", [Format8], Never;
    Self::IndexKeys {} => "repair", "cluster", [Format8], Never;
    Self::Repair {} => "repair", "cluster", [DurableRevocation], Never;
    Self::MigrateToFormat4 { .. } => "repair", "cluster", [DerivedDenials], Never;
}

fn transition_of(transition: Transition, selector: Selector) -> Operation {
    Operation::Transition { selector, transition, comment: String::new() }
}

fn for_selector(selector: &Selector) -> Option<Feature> {
    match selector {
        Selector::Token(_) => Some(Feature::Login),
        Selector::DeviceTokens { .. } => Some(Feature::DeviceTokens),
        Selector::Device { name, .. } => name.feature(),
        Selector::Password { username, .. } => username.feature(),
        Selector::Label { value, .. } => for_label(value),
        Selector::Id(_) | Selector::Fingerprint(_) | Selector::Serial { .. } => None,
        Selector::Tenant(_) | Selector::Authority { .. } | Selector::IssuedBefore { .. } => None,
    }
}

fn for_label(value: &LabelValue) -> Option<Feature> {
    LabelValue::needs_feature(value.as_str()).then_some(Feature::DeviceLabels)
}

fn for_attached_label(attachment: &Attachment) -> Option<Feature> {
    if let Attachment::Label(_, Some(value)) = attachment { for_label(value) } else { None }
}

fn for_derived_labels(certificate: &NewCertificate) -> Option<Feature> {
    certificate.taken.as_ref()?.labels.values().find_map(for_label)
}

fn for_rule_labels(rule: &Option<FirstUse>) -> Option<Feature> {
    rule.as_ref()?.has_new_label_value().then_some(Feature::DeviceLabels)
}

fn for_rule_fields(rule: &Option<FirstUse>) -> Option<Feature> {
    let rule = rule.as_ref()?;
    let options = rule.options();
    (options.several_keys || options.accepted_defects.iter().next().is_some())
        .then_some(Feature::Format8)
        .or(rule.needs_format_6().then_some(Feature::Format6))
}

fn for_options(rule: &Option<FirstUse>) -> Option<Feature> {
    rule.as_ref()?.has_options().then_some(Feature::FirstUseOptions)
}

/// [`Operation::SetSetting`] refuses `topic_token` and unknown keys, and needs no feature for that.
fn feature_of_field(key: &str) -> Option<Feature> {
    released::field(key).filter(|_| key != table::TOPIC_TOKEN.key)?.setting.feature
}
