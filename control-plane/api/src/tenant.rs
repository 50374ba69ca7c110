//! The fields of requests that name a tenant.

use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_proto::v1::rehearse_policy_request::Change as PolicyChange;
use revoq_proto::v1::selector::Selector;

/// A field of a request that may name a tenant.
pub trait TenantField {
    /// Fills in the scope of the call, unless the field names a tenant. Without a scope, fills in `default` if the request
    /// `needs_tenant`.
    fn default_to(&mut self, scope: Option<&TenantName>, needs_tenant: bool);
}

impl TenantField for String {
    fn default_to(&mut self, scope: Option<&TenantName>, needs_tenant: bool) {
        if self.is_empty() && (scope.is_some() || needs_tenant) {
            *self = scope.cloned().unwrap_or_default().to_string();
        }
    }
}

impl<T: TenantField> TenantField for Option<T> {
    fn default_to(&mut self, scope: Option<&TenantName>, needs_tenant: bool) {
        if let Some(field) = self {
            field.default_to(scope, needs_tenant);
        }
    }
}

macro_rules! nested {
    ($($Message:ty => $field:ident),+) => {
        $(impl TenantField for $Message {
            fn default_to(&mut self, scope: Option<&TenantName>, needs_tenant: bool) {
                self.$field.default_to(scope, needs_tenant);
            }
        })+
    };
}

nested!(
    v1::Policy => tenant, v1::PolicySubject => tenant, v1::TopicMap => tenant, v1::Selector => selector,
    v1::RoleWithin => tenant
);

impl TenantField for PolicyChange {
    fn default_to(&mut self, scope: Option<&TenantName>, needs_tenant: bool) {
        match self {
            PolicyChange::Apply(request) => request.policy.default_to(scope, needs_tenant),
            PolicyChange::Attach(v1::AttachPolicyRequest { tenant, .. })
            | PolicyChange::Delete(v1::PolicyName { tenant, .. }) => tenant.default_to(scope, needs_tenant),
        }
    }
}

impl TenantField for Selector {
    fn default_to(&mut self, scope: Option<&TenantName>, _: bool) {
        match self {
            // An unset variable in a program must not deny a whole tenant.
            Selector::Tenant(tenant) => tenant.default_to(scope, false),
            Selector::Device(v1::DeviceName { tenant, .. })
            | Selector::DeviceTokens(v1::DeviceName { tenant, .. })
            | Selector::Label(v1::DeviceLabel { tenant, .. })
            | Selector::Authority(v1::AuthorityName { tenant, .. })
            | Selector::IssuedBefore(v1::IssuedBefore { tenant, .. })
            | Selector::Password(v1::PasswordName { tenant, .. }) => tenant.default_to(scope, true),
            Selector::CertificateId(_)
            | Selector::Fingerprint(_)
            | Selector::Serial(_)
            | Selector::TokenId(_) => {}
        }
    }
}
