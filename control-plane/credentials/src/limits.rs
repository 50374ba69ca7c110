//! Limits on sizes and counts. A refusal names a limit by its constant in lower case.

/// The maximum number of tenants, excluding deleted ones.
pub const TENANTS_MAX: u64 = 10_000; // limit: cluster
/// The maximum number of authorities per tenant, excluding deleted ones.
pub const AUTHORITIES_PER_TENANT_MAX: u64 = 100; // limit: cluster
/// The maximum number of authorities per tenant that await their certificate.
pub const AUTHORITY_REQUESTS_PER_TENANT_MAX: u64 = 100; // limit: cluster
/// The maximum number of certificates above a subordinate authority, including the root.
pub const AUTHORITY_ISSUERS_MAX: u64 = 5; // limit: cluster
/// The maximum number of certificates per device, excluding deleted ones. The number of devices is unlimited.
pub const CERTIFICATES_PER_DEVICE_MAX: u32 = 1_000; // limit: cluster
/// The maximum number of valid successors of a certificate. The first that connects supersedes the others.
pub const UNUSED_SUCCESSORS_MAX: u64 = 10; // limit: cluster
/// The maximum number of possible predecessors of a lost certificate. A further one from another device revokes it.
pub const POSSIBLE_PREDECESSORS_MAX: usize = 100; // limit: cluster
/// The maximum size of a certificate signing request, including any text encoding.
pub const CSR_BYTES_MAX: usize = 16_384; // limit: renewal
/// The maximum number of passwords per device, excluding deleted ones.
pub const PASSWORDS_PER_DEVICE_MAX: usize = 100; // limit: cluster
/// The maximum number of tokens per device, excluding deleted ones.
pub const TOKENS_PER_DEVICE_MAX: usize = 100; // limit: cluster
/// The maximum size of a JWT.
pub const JWT_BYTES_MAX: usize = 16_384; // limit: cluster
/// The maximum length of an `iss`, `jti`, `kid`, audience, claim name or JWKS URL.
pub const JWT_TEXT_BYTES_MAX: usize = 1_024; // limit: cluster
/// The maximum number of JWT issuers per tenant.
pub const JWT_ISSUERS_PER_TENANT_MAX: u64 = 16; // limit: cluster
/// The maximum number of audiences per JWT issuer.
pub const JWT_AUDIENCES_MAX: usize = 8; // limit: cluster
/// The maximum number of keys per JWT issuer.
pub const JWT_KEYS_MAX: usize = 32; // limit: cluster
/// The maximum number of permanently removed keys per JWT issuer.
pub const JWT_REMOVED_KEYS_MAX: u64 = 256; // limit: cluster
/// The number of recent keys per JWT issuer that can be removed by their `kid`. An older one needs its
/// thumbprint.
pub const JWT_KNOWN_KEYS_MAX: usize = 1_024; // limit: cluster
/// The size of a tenant's listed JWT revocations. Further IDs are enforced but not listed.
///
/// They are stored in a filter of fixed size.
pub const JWT_REVOKED_BYTES_MAX: u64 = 16_777_216; // limit: cluster
/// How far `nbf` and `iat` may be in the future. `exp` has no tolerance.
pub const JWT_CLOCK_SKEW_MS: u64 = 10_000;
/// How long one verification of a JWT is valid. This bounds how long broker nodes must hold its denials.
pub const JWT_CONNECTION_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// The minimum salt length in bytes.
pub const SALT_BYTES_MIN: usize = 8;
/// The default salt length in bytes.
pub const SALT_BYTES_DEFAULT: usize = 16;
/// The maximum salt length in bytes.
pub const SALT_BYTES_MAX: usize = 64;
/// The minimum iteration count of a password hash (RFC 7677 section 4).
pub const ITERATIONS_MIN: u32 = 4_096;
/// The default iteration count of a password hash.
pub const ITERATIONS_DEFAULT: u32 = 10_000;
/// The maximum iteration count of a password hash. The device computes the hash on every connect.
pub const ITERATIONS_MAX: u32 = 1_000_000; // limit: cluster
/// The maximum memory of an imported Argon2id hash, in KiB.
pub const ARGON2_MEMORY_KIB_MAX: u32 = 131_072; // limit: cluster
/// The maximum product of an imported Argon2id hash's memory and its number of passes.
pub const ARGON2_WORK_KIB_MAX: u32 = 1_048_576; // limit: cluster
/// The maximum cost of an imported bcrypt hash.
pub const BCRYPT_COST_MAX: u32 = 14; // limit: cluster
/// The maximum length of the client identifier that a password is bound to.
pub const CLIENT_ID_BYTES_MAX: usize = 1_024;
/// The maximum number of labels per device.
pub const LABELS_PER_DEVICE_MAX: usize = 64; // limit: cluster
/// The maximum number of policies per tenant.
pub const POLICIES_PER_TENANT_MAX: usize = 10_000; // limit: cluster
/// The same limit until [`Feature::FilteredSubscriptions`](crate::Feature) is in use.
pub const POLICIES_PER_TENANT_INITIAL: usize = 100;
/// The maximum total [size](crate::Policy::size) of a tenant's policies, in bytes. Each statement counts as
/// its text plus 128 bytes.
pub const POLICY_BYTES_PER_TENANT_MAX: u64 = 16_777_216; // limit: cluster
/// The maximum number of policies that are attached to one device, to one label or to all clients.
pub const POLICIES_PER_ATTACHMENT_MAX: usize = 100; // limit: cluster
/// The maximum number of policies that one device could get through its labels, whichever labels it has.
///
/// It is checked before an attachment is proposed. `apply` must not check it, because earlier releases do not.
pub const LABEL_POLICIES_PER_DEVICE_MAX: usize = 256; // limit: cluster
/// The maximum number of policy attachments per tenant.
pub const ATTACHMENTS_PER_TENANT_MAX: u64 = 10_000; // limit: cluster
/// The maximum number of topic maps per tenant.
pub const TOPIC_MAPS_PER_TENANT_MAX: usize = 10; // limit: cluster
/// The maximum number of statements per policy.
pub const STATEMENTS_PER_POLICY_MAX: usize = 100; // limit: cluster
/// The maximum number of ranges in `limit addresses`, including exceptions.
pub const ADDRESS_RANGES_PER_POLICY_MAX: usize = 100; // limit: cluster
/// The largest value of a policy's `limit connections`.
pub const CONNECTION_LIMIT_MAX: u32 = 1_000; // limit: cluster
/// The maximum length of a topic filter in a policy, before variables are substituted.
pub const PATTERN_BYTES_MAX: usize = 1_024;
/// The maximum length of a template for device names or labels.
pub const TEMPLATE_BYTES_MAX: usize = 256;
/// The maximum number of broker nodes and replicas combined.
pub const NODES_MAX: u64 = 10_000; // limit: cluster
/// The maximum number of broker nodes in the mesh. A further node joins the cluster, but is not ready until
/// another one stops.
///
/// The leader and the broker nodes enforce it. `apply` must not, because earlier releases do not.
pub const MESH_NODES_MAX: usize = 255; // limit: cluster
/// The maximum number of replicas in a resize request. Far above any practical cluster size.
pub const REPLICAS_MAX: usize = 31;
/// The maximum number of broker node names with a drain request.
pub const DRAINED_MAX: usize = 1_000; // limit: cluster
/// The longest drain period, in milliseconds.
pub const DRAIN_DURATION_MS_MAX: u64 = 24 * 3_600_000;
/// The maximum number of unexpired join tokens.
pub const JOIN_TOKENS_MAX: u64 = 1_000; // limit: cluster
/// The maximum number of administrators and API tokens. Expired ones make room for new ones.
pub const ADMINISTRATORS_MAX: u64 = 1_000; // limit: cluster
/// The maximum number of requests with an `Idempotency-Key` whose outcomes are stored for retries, for 24
/// hours.
pub const REQUESTS_KEPT_MAX: u64 = 1_000_000; // limit: cluster
/// How long a request outcome is stored, in milliseconds.
pub const REQUEST_KEPT_MS: u64 = 24 * 3_600_000;
/// The maximum number of console sessions and sign-in links combined.
pub const SIGN_INS_MAX: u64 = 1_000; // limit: cluster
/// The maximum number of node records in all stored fences. The oldest fences are pruned first.
pub const KEPT_FENCE_NODES_MAX: u64 = 1_000_000; // limit: cluster
/// The maximum length of an actor's name.
pub const ACTOR_BYTES_MAX: usize = 256;
/// The maximum length of a comment.
pub const COMMENT_BYTES_MAX: usize = 256;
/// The maximum length of a text in an audit entry, other than its actor and comment. Longer text is
/// truncated, and ends in `…`.
pub const AUDIT_TEXT_BYTES_MAX: usize = 1_024; // limit: lists
/// The maximum length of a node's address.
pub const ADDRESS_BYTES_MAX: usize = 256;
/// The maximum size of a DER certificate.
pub const CERTIFICATE_BYTES_MAX: usize = 16_384;
/// The maximum length of an issuer or subject name.
pub const DISTINGUISHED_NAME_BYTES_MAX: usize = 4_096;
/// The maximum size of sealed keys.
pub const SEALED_BYTES_MAX: usize = 65_536;
/// The maximum number of intermediate certificates that can be registered with a leaf. A client that presents
/// more is not registered on first use.
pub const COMPANIONS_MAX: usize = 8; // limit: cluster
/// The maximum number of intermediates from earlier registrations that a new registration examines. If more
/// match its issuer names, only a cluster administrator can register the certificate.
pub const KNOWN_INTERMEDIATES_MAX: usize = 256; // limit: cluster
/// The maximum number of certificates that one command links to an authority.
pub const LINK_MAX: usize = 10_000;
/// The maximum number of linked certificates that an authority can deny while
/// [`Feature::DurableRevocation`](crate::Feature) is not in use. They are then denied individually, and the
/// event must fit into one message.
pub const LINKED_PER_AUTHORITY_MAX: usize = 50_000;
/// The maximum number of authorities per tenant including deleted ones, of which broker nodes keep a record.
pub const AUTHORITIES_WITH_DELETED_MAX: usize = 1_000; // limit: cluster
/// The maximum number of sets of first-use templates that a CA can have had since a recovery without
/// `format-5`.
///
/// The first use of a certificate that predates the recovery evaluates them all.
pub const PAST_RULES_MAX: usize = 32; // limit: cluster
/// The maximum number of revoked serial numbers per tenant that matched no registered certificate.
pub const REVOKED_SERIALS_PER_TENANT_MAX: u64 = 10_000; // limit: cluster
/// The maximum number of serial numbers per tenant that were revoked in bulk and matched no certificate.
pub const UNSEEN_SERIALS_PER_TENANT_MAX: u64 = 5_000_000; // limit: cluster
/// The maximum number of [known intermediates](crate::KnownIntermediate) per tenant: untrusted ones that sign
/// a followed CRL, or that became known after a certificate below them.
pub const ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX: u64 = 2_000; // limit: cluster
/// The maximum number of pairs of a tenant's CA certificate and a further key that has the name of its issuer. 100
/// roots with one name make 9,900 pairs. Deleted authorities count.
pub const AMBIGUOUS_ISSUERS_PER_TENANT_MAX: usize = 10_000; // limit: cluster
/// The maximum number of signature checks that it takes to find the other keys of the CAs whose CRLs a tenant follows.
/// 30 unrelated roots with one name, each with a source, take 900.
pub const CA_SIGNATURE_CHECKS_MAX: usize = 1_000; // limit: cluster
/// The maximum number of keys of one CA to which a CRL source applies.
pub const KEYS_PER_FOLLOWED_CA_MAX: usize = 32; // limit: cluster
/// The maximum number of revocation list sources per tenant.
pub const CRL_SOURCES_PER_TENANT_MAX: u64 = 1_000; // limit: cluster
/// The maximum number of entries in all revocation lists of a tenant.
pub const CRL_ENTRIES_PER_TENANT_MAX: u64 = 5_000_000; // limit: cluster
/// The maximum number of revocation list entries in one command.
pub const CRL_BATCH_MAX: usize = 500;
/// The maximum number of known CA certificates that one revocation list puts on hold.
pub const HELD_ISSUERS_PER_CRL_MAX: usize = 10_000; // limit: cluster
/// The maximum length of the URL of a revocation list.
pub const URL_BYTES_MAX: usize = 2_048; // limit: crls
/// The maximum number of rows that one repair command examines.
pub const REPAIR_MAX: usize = 1_000;
/// The maximum number of audit entries that one command prunes.
pub const AUDIT_PRUNE_MAX: u64 = 1_000;
/// The maximum number of entries in one bulk request, and of operations in one batch.
pub const BULK_ENTRIES_MAX: usize = 1_000; // limit: cluster
/// The maximum number of fingerprints in one usage report.
pub const USAGE_REPORT_MAX: usize = 1_000;
/// The maximum length of a setting's value.
pub const SETTING_BYTES_MAX: usize = 256;
/// The maximum length of the value of a setting that `apply` does not parse.
pub const SETTING_VALUE_BYTES_MAX: usize = 1_024;
/// The maximum number of rows in one page of a list.
pub const PAGE_SIZE_MAX: usize = 1_000;

/// The minimum interval between updates of a credential's `last_used`.
pub const LAST_USED_RESOLUTION_MS: u64 = 60_000;
/// How long after its notAfter a certificate stays in the denied set.
pub const DENIED_AFTER_EXPIRY_MS: u64 = 30 * 24 * 3_600_000;
/// The maximum number of denials, or stored request outcomes, that one command prunes.
pub const PRUNE_MAX: usize = 100;

/// The interval of the traffic samples of broker nodes, in seconds. It is part of the protocol.
pub const TRAFFIC_INTERVAL_S: u64 = 5;
/// The number of traffic samples that a broker node keeps per tenant.
pub const TRAFFIC_SAMPLES: usize = 181;

/// A wall clock within this many milliseconds of cluster time is considered correct and is used unadjusted.
pub const SKEW_TOLERANCE_MS: u64 = 2_000;

/// The maximum number of webhooks in a cluster.
pub const WEBHOOKS_MAX: u64 = 512; // limit: cluster
/// The maximum number of webhooks in a tenant.
pub const WEBHOOKS_PER_TENANT_MAX: u64 = 16; // limit: cluster
/// The maximum length of a webhook's topic filter.
pub const WEBHOOK_FILTER_BYTES_MAX: usize = 1024; // limit: webhooks
/// The maximum number of messages in one request of a webhook, which `--batch-size` selects.
pub const WEBHOOK_BATCH_MAX: u32 = 1000; // limit: webhooks

/// The maximum number of bridges in a cluster.
pub const BRIDGES_MAX: u64 = 64; // limit: cluster
/// The maximum number of bridges in a tenant.
pub const BRIDGES_PER_TENANT_MAX: u64 = 8; // limit: cluster
/// The maximum number of rules of a bridge.
pub const BRIDGE_RULES_MAX: usize = 64; // limit: cluster
/// The maximum total length of a rule's filter and prefixes.
pub const BRIDGE_RULE_BYTES_MAX: usize = 512; // limit: cluster
/// The maximum size of a bridge's username, password, certificate chain or CA certificates.
pub const BRIDGE_CREDENTIAL_BYTES_MAX: usize = 32_768; // limit: cluster
