//! A row of the [table of settings](super::table).

use super::value_type::ValueType;
use crate::features::Feature;
use crate::names::TenantName;

/// The definition of a setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    /// The name that users type.
    pub key: &'static str,
    /// The form of the values.
    pub value_type: ValueType,
    /// The value if neither the tenant nor the cluster has one.
    pub default: &'static str,
    /// Who has a value, and who may change it.
    pub scope: Scope,
    /// Who reads the value.
    pub enforced_by: EnforcedBy,
    /// The feature that a node needs to honour the setting; `None` if every release does.
    pub feature: Option<Feature>,
    /// A description of the setting and its values.
    pub description: &'static str,
}

/// Who has a value of a setting. Only a cluster administrator can change the cluster's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only the cluster.
    Cluster,
    /// Only the cluster, and a tenant's administrators cannot see it.
    Infrastructure,
    /// The cluster, and each tenant that overrides it.
    PerTenant(ChangedBy),
}

/// Who may change a tenant's own value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangedBy {
    /// Only administrators of the whole cluster.
    ClusterAdministrator,
    /// The tenant's own administrators too.
    TenantAdministrator,
}

/// Who reads a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnforcedBy {
    /// Only replicas.
    Replicas,
    /// Broker nodes too. The value is part of their view, so a fence covers a change.
    Nodes,
}

impl Setting {
    /// Whether a tenant can have its own value.
    pub fn is_per_tenant(&self) -> bool {
        matches!(self.scope, Scope::PerTenant(_))
    }

    /// Whether a tenant's own administrators may change its value.
    pub fn is_chosen_by_tenant(&self) -> bool {
        self.scope == Scope::PerTenant(ChangedBy::TenantAdministrator)
    }

    /// The description, and who can give a tenant its own value.
    pub fn help(&self) -> String {
        let scope = match self.scope {
            Scope::Cluster | Scope::Infrastructure => "",
            Scope::PerTenant(ChangedBy::ClusterAdministrator) => {
                " A cluster administrator can give a tenant its own value."
            }
            Scope::PerTenant(ChangedBy::TenantAdministrator) => " A tenant can choose its own value.",
        };
        format!("{}{scope}", self.description)
    }

    /// `KEY/TENANT` for a tenant's value, and `KEY` for the cluster's. A value is stored under this key, and travels with it
    /// in a [`Change::Setting`](crate::Change::Setting). An empty value there removes it.
    pub fn scoped_key(&self, tenant: Option<&TenantName>) -> String {
        tenant.map_or_else(|| self.key.to_owned(), |tenant| format!("{}/{tenant}", self.key))
    }
}

/// The subject of audit entries about a setting. This text is frozen because `apply` writes it to the audit log.
pub fn subject(tenant: Option<&TenantName>, key: &str) -> String {
    tenant.map_or_else(|| format!("setting {key}"), |tenant| format!("tenant {tenant} setting {key}"))
}
