//! Features: additions that earlier releases do not support.
//!
//! Two releases run side by side during an upgrade. A replica skips an unknown command, so its state
//! diverges; a broker node confirms an unknown setting without applying it. Every addition to the log, the
//! events or the settings therefore needs a [`Feature`]. When the first command needs a feature, `apply`
//! permanently marks the feature as in use. The control plane first checks that every replica and broker node
//! supports the feature, and afterwards rejects nodes that do not.

use std::fmt;

use crate::command::{Command, Operation};
use crate::first_use::FirstUse;
use crate::names::{DeviceName, LabelValue};
use crate::policy::Attachment;
use crate::selector::Selector;
use crate::settings;

/// A capability that some commands, events or settings require.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Feature {
    /// Denying an authority also denies the registered certificates that it signed.
    LinkedCertificates,
    /// Broker nodes learn each other's addresses and form a mesh.
    Mesh,
    /// Administrators may be bound to a tenant.
    TenantAdministrators,
    /// The username and password in CONNECT are verified, and devices can have tokens.
    Login,
    /// Device names may contain spaces and non-ASCII characters.
    DeviceNames,
    /// Topic policies.
    Policies,
    /// External authorities can have rules that register certificates on first use.
    FirstUse,
    /// Sessions, queues and retained messages are stored in the message log.
    Messages,
    /// The set of replicas can be changed in one operation.
    Resize,
    /// Broker nodes can be drained and rebalanced.
    Drain,
    /// The cluster was restored from a backup.
    Restore,
    /// API tokens, console sign-in, stored fences, idempotent requests and conditional setting changes.
    Access,
    /// Broker nodes evaluate whole authority paths and honour the pruning horizon. Serial numbers and keys
    /// can be revoked, and audit entries carry structured records.
    DurableRevocation,
    /// The setting `message_access` can be `withhold`.
    WithheldPayloads,
    /// Session queries can name a client id within one tenant, and administrator names are unique per tenant.
    TenantScope,
    /// The message log publishes a will only after it was authorized.
    WillAuthorization,
    /// The message log finds an offline member of a shared subscription among any number of former members.
    MemberSearch,
    /// The message log enforces configurable quotas, and evicts from the queues that are not being consumed.
    Quotas,
    /// The message log orders a client's connections and wills, and stores copies of in-flight messages.
    SessionOrdering,
    /// The fact that a broker node is fenced is committed, and an administrator can declare a node dead.
    NodeFencing,
    /// A device's labels can change, and their values may contain spaces and non-ASCII characters.
    DeviceLabels,
    /// A selector can name the tokens of a device.
    DeviceTokens,
}

impl Feature {
    /// All features that this release supports.
    pub const ALL: [Feature; 22] = [
        Feature::LinkedCertificates,
        Feature::Mesh,
        Feature::TenantAdministrators,
        Feature::Login,
        Feature::DeviceNames,
        Feature::Policies,
        Feature::FirstUse,
        Feature::Messages,
        Feature::Resize,
        Feature::Drain,
        Feature::Restore,
        Feature::Access,
        Feature::DurableRevocation,
        Feature::WithheldPayloads,
        Feature::TenantScope,
        Feature::WillAuthorization,
        Feature::MemberSearch,
        Feature::Quotas,
        Feature::SessionOrdering,
        Feature::NodeFencing,
        Feature::DeviceLabels,
        Feature::DeviceTokens,
    ];

    /// The feature's name, as stored, sent to other nodes and displayed.
    pub fn name(self) -> &'static str {
        match self {
            Feature::LinkedCertificates => "linked-certificates",
            Feature::Mesh => "mesh",
            Feature::TenantAdministrators => "tenant-administrators",
            Feature::Login => "login",
            Feature::DeviceNames => "device-names",
            Feature::Policies => "policies",
            Feature::FirstUse => "first-use",
            Feature::Messages => "messages",
            Feature::Resize => "resize",
            Feature::Drain => "drain",
            Feature::Restore => "restore",
            Feature::Access => "access",
            Feature::DurableRevocation => "durable-revocation",
            Feature::WithheldPayloads => "withheld-payloads",
            Feature::TenantScope => "tenant-scope",
            Feature::WillAuthorization => "will-authorization",
            Feature::MemberSearch => "member-search",
            Feature::Quotas => "quotas",
            Feature::SessionOrdering => "session-ordering",
            Feature::NodeFencing => "node-fencing",
            Feature::DeviceLabels => "device-labels",
            Feature::DeviceTokens => "device-tokens",
        }
    }
}

/// The names of all supported features, as announced to other nodes.
pub fn known() -> Vec<String> {
    Feature::ALL.iter().map(ToString::to_string).collect()
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Command {
    /// The features that a replica needs to apply the command.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        self.operation.features().chain(self.idempotency.map(|_| Feature::Access))
    }
}

impl Operation {
    /// The features that a replica needs to apply the operation. Empty if every release can apply it.
    pub fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let of_name = self.device().and_then(DeviceName::feature);
        let of_rule = self.is_about_first_use().then_some(Feature::FirstUse);
        let is_conditional = matches!(self, Operation::SetSetting { before: Some(_), .. });
        let of_condition = is_conditional.then_some(Feature::Access);
        let of_values = self.has_new_label_value().then_some(Feature::DeviceLabels);
        self.feature().into_iter().chain(of_values).chain(of_name).chain(of_rule).chain(of_condition)
    }

    /// The feature that this kind of operation requires, regardless of the device name.
    fn feature(&self) -> Option<Feature> {
        match self {
            Operation::LinkCertificates { .. } => Some(Feature::LinkedCertificates),
            Operation::AddCertificate { certificate } => {
                certificate.registration.as_ref().map(|_| Feature::LinkedCertificates)
            }
            Operation::SetNodeAddress { .. } => Some(Feature::Mesh),
            Operation::AddAdministrator { administrator } if administrator.shows.is_some() => {
                Some(Feature::Access)
            }
            Operation::AddAdministrator { administrator } => {
                administrator.tenant.as_ref().map(|_| Feature::TenantAdministrators)
            }
            Operation::AddAdministratorWithin { .. } | Operation::RemoveAdministratorWithin { .. } => {
                Some(Feature::TenantScope)
            }
            Operation::SetSetting { key, .. } => settings::feature(key),
            Operation::SetQuota { .. } => Some(Feature::Quotas),
            Operation::WithholdPayloads { .. } => Some(Feature::WithheldPayloads),
            Operation::AddToken { .. } | Operation::Transition { selector: Selector::Token(_), .. } => {
                Some(Feature::Login)
            }
            Operation::SetPassword { password } => password.verifier.feature(),
            Operation::SetTopicMap { .. }
            | Operation::ApplyPolicy { .. }
            | Operation::SetAttachment { .. }
            | Operation::DeletePolicy { .. } => Some(Feature::Policies),
            Operation::SetLabels { .. } => Some(Feature::DeviceLabels),
            Operation::Transition { selector: Selector::DeviceTokens { .. }, .. } => {
                Some(Feature::DeviceTokens)
            }
            Operation::FoundMessages { .. } => Some(Feature::Messages),
            Operation::Resize { .. } => Some(Feature::Resize),
            Operation::FenceNode { .. } => Some(Feature::NodeFencing),
            Operation::SetDrain { .. } | Operation::Rebalance { .. } => Some(Feature::Drain),
            Operation::Restore { .. } | Operation::Recall { .. } | Operation::NoteReplay { .. } => {
                Some(Feature::Restore)
            }
            Operation::SignIn { .. } | Operation::KeepFences { .. } => Some(Feature::Access),
            Operation::Repair {}
            | Operation::FinishLinking { .. }
            | Operation::RevokeSerial { .. }
            | Operation::RestoreCertificate { .. } => Some(Feature::DurableRevocation),
            Operation::UseFeature { name } => Feature::ALL.into_iter().find(|feature| feature.name() == name),
            _ => None,
        }
    }

    /// Whether the operation involves a first-use rule or a certificate registered by one.
    fn is_about_first_use(&self) -> bool {
        match self {
            Operation::CreateAuthority { authority } => authority.first_use.is_some(),
            Operation::AddCertificate { certificate } | Operation::RestoreCertificate { certificate, .. } => {
                certificate.taken.is_some()
            }
            Operation::SetFirstUse { .. } => true,
            _ => false,
        }
    }

    /// Whether the operation contains a label value that needs [`Feature::DeviceLabels`].
    fn has_new_label_value(&self) -> bool {
        let is_new = |value: &LabelValue| LabelValue::needs_feature(value.as_str());
        let in_attachment =
            |of: &Attachment| matches!(of, Attachment::Label(_, Some(value)) if is_new(value));
        match self {
            Operation::CreateDevice { labels, .. } => labels.values().any(is_new),
            Operation::Transition { selector: Selector::Label { value, .. }, .. } => is_new(value),
            Operation::AddCertificate { certificate } | Operation::RestoreCertificate { certificate, .. } => {
                certificate.taken.iter().flat_map(|taken| taken.labels.values()).any(is_new)
            }
            Operation::SetAttachment { attachment, .. } => in_attachment(attachment),
            Operation::ApplyPolicy { attachment, beside, .. } => {
                attachment.iter().chain(beside.iter().map(|(_, attachment)| attachment)).any(in_attachment)
            }
            Operation::CreateAuthority { authority } => {
                authority.first_use.iter().any(FirstUse::has_new_label_value)
            }
            Operation::SetFirstUse { first_use, .. } => first_use.iter().any(FirstUse::has_new_label_value),
            _ => false,
        }
    }

    /// The device that the operation names.
    fn device(&self) -> Option<&DeviceName> {
        match self {
            Operation::CreateDevice { name, .. }
            | Operation::Transition { selector: Selector::Device { name, .. }, .. } => Some(name),
            Operation::AddCertificate { certificate } | Operation::RestoreCertificate { certificate, .. } => {
                Some(&certificate.device)
            }
            Operation::Recall { certificate } => Some(&certificate.device),
            Operation::SetPassword { password } => Some(&password.device),
            Operation::AddToken { token } => Some(&token.device),
            Operation::SetAttachment { attachment: Attachment::Device(device), .. } => Some(device),
            _ => None,
        }
    }
}
