//! The named limits of names, sizes and counts. A refusal names the limit by its constant in lower case.

/// A limit on a count. The crate's model test runs with the small value, so that every run crosses the limit.
macro_rules! count {
    ($value:expr, model: $small:expr) => {
        if cfg!(test) { $small } else { $value }
    };
}
pub(crate) use count;

/// Tenants that are not deleted.
pub const TENANTS_MAX: u64 = count!(10_000, model: 3);
/// Authorities of one tenant that are not deleted.
pub const AUTHORITIES_PER_TENANT_MAX: u64 = count!(100, model: 3);
/// Certificates of one device that are not deleted. Devices of a tenant are without limit.
pub const CERTIFICATES_PER_DEVICE_MAX: u32 = count!(1_000, model: 3);
/// Passwords of one device that are not deleted.
pub const PASSWORDS_PER_DEVICE_MAX: usize = count!(100, model: 2);
/// Tokens of one device that are not deleted.
pub const TOKENS_PER_DEVICE_MAX: usize = count!(100, model: 2);
/// Bytes of a password's salt, at least.
pub const SALT_BYTES_MIN: usize = 8;
/// The default salt length in bytes.
pub const SALT_BYTES_DEFAULT: usize = 16;
/// Bytes of a password's salt, at most.
pub const SALT_BYTES_MAX: usize = 64;
/// Iterations of a password's hash, at least (RFC 7677 section 4).
pub const ITERATIONS_MIN: u32 = 4_096;
/// The default iteration count of a password hash.
pub const ITERATIONS_DEFAULT: u32 = 10_000;
/// The maximum iteration count of a password hash. The device computes the hash on every connect.
pub const ITERATIONS_MAX: u32 = 1_000_000;
/// Bytes of the client identifier that a password is bound to.
pub const CLIENT_ID_BYTES_MAX: usize = 1_024;
/// Labels of one device.
pub const LABELS_PER_DEVICE_MAX: usize = count!(64, model: 2);
/// Policies of one tenant.
pub const POLICIES_PER_TENANT_MAX: usize = count!(100, model: 2);
/// Attachments of one tenant's policies.
pub const ATTACHMENTS_PER_TENANT_MAX: u64 = count!(10_000, model: 2);
/// Topic maps of one tenant.
pub const TOPIC_MAPS_PER_TENANT_MAX: usize = count!(10, model: 2);
/// Statements of one policy.
pub const STATEMENTS_PER_POLICY_MAX: usize = count!(100, model: 2);
/// Bytes of a topic filter in a policy, as it is written.
pub const PATTERN_BYTES_MAX: usize = 1_024;
/// Bytes of a template for names or labels of devices.
pub const TEMPLATE_BYTES_MAX: usize = 256;
/// Broker nodes and replicas.
pub const NODES_MAX: u64 = count!(10_000, model: 3);
/// Replicas that a cluster can be told to have: more than anybody runs.
pub const REPLICAS_MAX: usize = count!(31, model: 3);
/// Names of broker nodes that are drained.
pub const DRAINED_MAX: usize = count!(1_000, model: 2);
/// The longest drain period, in milliseconds.
pub const DRAIN_DURATION_MS_MAX: u64 = 24 * 3_600_000;
/// Join tokens that have not expired.
pub const JOIN_TOKENS_MAX: u64 = count!(1_000, model: 2);
/// Administrators.
pub const ADMINISTRATORS_MAX: u64 = count!(1_000, model: 2);
/// Request outcomes that are stored for retries.
pub const REQUESTS_KEPT_MAX: u64 = count!(1_000_000, model: 2);
/// How long a request outcome is stored, in milliseconds.
pub const REQUEST_KEPT_MS: u64 = 24 * 3_600_000;
/// Console sessions and sign-in links.
pub const SIGN_INS_MAX: u64 = count!(1_000, model: 2);
/// Rows of broker nodes in all fences that are kept; the oldest fences go first.
pub const KEPT_FENCE_NODES_MAX: u64 = count!(1_000_000, model: 2);
/// Bytes of an actor's name.
pub const ACTOR_BYTES_MAX: usize = 256;
/// Bytes of a comment.
pub const COMMENT_BYTES_MAX: usize = 256;
/// Bytes of any other text in an audit entry; longer ones are cut.
pub const AUDIT_TEXT_BYTES_MAX: usize = 1_024;
/// Bytes of a node's address.
pub const ADDRESS_BYTES_MAX: usize = 256;
/// Bytes of a certificate's DER.
pub const CERTIFICATE_BYTES_MAX: usize = 16_384;
/// Bytes of an issuer or subject.
pub const DISTINGUISHED_NAME_BYTES_MAX: usize = 4_096;
/// Bytes of sealed keys.
pub const SEALED_BYTES_MAX: usize = 65_536;
/// Certificates that may be given with a leaf that is registered.
pub const COMPANIONS_MAX: usize = count!(8, model: 2);
/// Intermediates that a registration examines because other certificates were registered with them.
pub const KNOWN_INTERMEDIATES_MAX: usize = count!(256, model: 3);
/// Certificates in one command that links them to an authority.
pub const LINK_MAX: usize = count!(10_000, model: 2);
/// Linked certificates that an authority can deny while [`Feature::DurableRevocation`](crate::Feature) is not
/// in use. They are then denied one by one, and their event must fit into one message.
pub const LINKED_PER_AUTHORITY_MAX: usize = count!(50_000, model: 2);
/// Authorities of one tenant, including the deleted ones, which broker nodes keep.
pub const AUTHORITIES_WITH_DELETED_MAX: usize = count!(1_000, model: 3);
/// Revoked serial numbers of one tenant that matched no registered certificate.
pub const REVOKED_SERIALS_PER_TENANT_MAX: u64 = count!(10_000, model: 2);
/// Rows that one repair command examines.
pub const REPAIR_MAX: usize = count!(1_000, model: 2);
/// Fingerprints in one report of use.
pub const USAGE_REPORT_MAX: usize = count!(1_000, model: 2);
/// Bytes of a setting's value.
pub const SETTING_BYTES_MAX: usize = 256;
/// Rows in a page of a list.
pub const PAGE_SIZE_MAX: usize = count!(1_000, model: 2);

/// `last_used` is not written again within this time.
pub const LAST_USED_RESOLUTION_MS: u64 = 60_000;
/// How long after its notAfter a certificate stays in the denied set.
pub const DENIED_AFTER_EXPIRY_MS: u64 = 30 * 24 * 3_600_000;
/// Rows of the denied set, or requests that are kept, that one command prunes at most.
pub const PRUNE_MAX: usize = count!(100, model: 2);
