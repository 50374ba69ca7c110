//! The [limits](revoq_credentials::limits). The model runs with small values, so that every run crosses them.

pub(crate) use revoq_credentials::limits::*;

/// A limit of this crate, and its value in the model.
macro_rules! count {
    ($value:expr, model: $small:expr) => {
        if cfg!(test) { $small } else { $value }
    };
}
pub(crate) use count;

/// Shadows the imported limits in the model.
macro_rules! in_model {
    ($($NAME:ident: $Type:ty = $small:literal;)*) => {
        $(#[cfg(test)] pub(crate) const $NAME: $Type = $small;)*
    };
}

in_model! {
    TENANTS_MAX: u64 = 3;
    AUTHORITIES_PER_TENANT_MAX: u64 = 3;
    AUTHORITY_REQUESTS_PER_TENANT_MAX: u64 = 2;
    AUTHORITY_ISSUERS_MAX: u64 = 2;
    CERTIFICATES_PER_DEVICE_MAX: u32 = 3;
    UNUSED_SUCCESSORS_MAX: u64 = 2;
    PASSWORDS_PER_DEVICE_MAX: usize = 2;
    TOKENS_PER_DEVICE_MAX: usize = 2;
    JWT_REVOKED_BYTES_MAX: u64 = 200;
    LABELS_PER_DEVICE_MAX: usize = 2;
    POLICIES_PER_TENANT_MAX: usize = 2;
    POLICIES_PER_TENANT_INITIAL: usize = 2;
    POLICIES_PER_ATTACHMENT_MAX: usize = 2;
    ATTACHMENTS_PER_TENANT_MAX: u64 = 2;
    TOPIC_MAPS_PER_TENANT_MAX: usize = 2;
    NODES_MAX: u64 = 3;
    REPLICAS_MAX: usize = 3;
    DRAINED_MAX: usize = 2;
    JOIN_TOKENS_MAX: u64 = 2;
    ADMINISTRATORS_MAX: u64 = 2;
    REQUESTS_KEPT_MAX: u64 = 2;
    SIGN_INS_MAX: u64 = 2;
    KEPT_FENCE_NODES_MAX: u64 = 2;
    COMPANIONS_MAX: usize = 2;
    KNOWN_INTERMEDIATES_MAX: usize = 3;
    ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX: u64 = 32;
    LINK_MAX: usize = 2;
    LINKED_PER_AUTHORITY_MAX: usize = 2;
    AUTHORITIES_WITH_DELETED_MAX: usize = 3;
    REVOKED_SERIALS_PER_TENANT_MAX: u64 = 2;
    UNSEEN_SERIALS_PER_TENANT_MAX: u64 = 2;
    CRL_SOURCES_PER_TENANT_MAX: u64 = 4;
    CRL_ENTRIES_PER_TENANT_MAX: u64 = 16;
    CRL_BATCH_MAX: usize = 2;
    HELD_ISSUERS_PER_CRL_MAX: usize = 2;
    REPAIR_MAX: usize = 2;
    AUDIT_PRUNE_MAX: u64 = 2;
    USAGE_REPORT_MAX: usize = 2;
    PAGE_SIZE_MAX: usize = 2;
    PRUNE_MAX: usize = 2;
}
