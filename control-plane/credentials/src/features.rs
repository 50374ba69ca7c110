//! Features: additions that earlier releases do not support.
//!
//! Two releases run side by side during an upgrade. An unknown command stops a replica, and
//! a broker node confirms an unknown setting without applying it. Every addition to the log, the
//! events or the settings therefore needs a [`Feature`]. When the first command needs a feature, `apply`
//! permanently marks the feature as in use. The control plane first checks that every replica and broker node
//! supports the feature, and afterwards rejects nodes that do not.

use std::fmt;

macro_rules! features {
    ($($(#[$doc:meta])* $Variant:ident = $name:literal,)*) => {
        /// A capability that some commands, events or settings require.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Feature {
            $($(#[$doc])* $Variant,)*
        }

        impl Feature {
            /// All features that this release supports.
            pub const ALL: [Feature; [$($name),*].len()] = [$(Feature::$Variant),*];

            /// The feature's name, as stored, sent to other nodes and displayed.
            pub fn name(self) -> &'static str {
                match self { $(Feature::$Variant => $name,)* }
            }
        }
    };
}

// A release adds at most one feature, at the end. The manual's list is generated from these comments.
features! {
    // Release 0.2.0
    /// Denying an authority also denies the registered certificates that it signed.
    LinkedCertificates = "linked-certificates",
    /// Broker nodes learn each other's addresses and form a mesh.
    Mesh = "mesh",
    /// Administrators may be bound to a tenant.
    TenantAdministrators = "tenant-administrators",
    /// The username and password in CONNECT are verified, and devices can have tokens.
    Login = "login",
    /// Device names may contain spaces and non-ASCII characters.
    DeviceNames = "device-names",
    /// Topic policies.
    Policies = "policies",
    /// External authorities can have rules that register certificates on first use.
    FirstUse = "first-use",
    /// Sessions, queues and retained messages are stored in the message log.
    Messages = "messages",
    /// The set of replicas can be changed in one operation.
    Resize = "resize",
    /// Broker nodes can be drained and rebalanced.
    Drain = "drain",
    /// The cluster was restored from a backup.
    Restore = "restore",
    /// API tokens, console sign-in, stored fences, idempotent requests and conditional setting changes.
    Access = "access",
    // Release 0.3.0
    /// Broker nodes evaluate whole authority paths and honour the pruning horizon. Serial numbers and keys
    /// can be revoked, and audit entries carry structured records.
    DurableRevocation = "durable-revocation",
    /// The setting `message_access` can be `withhold`.
    WithheldPayloads = "withheld-payloads",
    /// Session queries can name a client id within one tenant, and administrator names are unique per tenant.
    TenantScope = "tenant-scope",
    /// The message log publishes a will only after it was authorized.
    WillAuthorization = "will-authorization",
    /// The message log finds an offline member of a shared subscription among any number of former members.
    MemberSearch = "member-search",
    /// The message log enforces configurable quotas, and evicts from the queues that are not being consumed.
    Quotas = "quotas",
    /// The message log orders a client's connections and wills, and stores copies of in-flight messages.
    SessionOrdering = "session-ordering",
    /// The fact that a broker node is fenced is committed, and an administrator can declare a node dead.
    NodeFencing = "node-fencing",
    /// A device's labels can change, and their values may contain spaces and non-ASCII characters.
    DeviceLabels = "device-labels",
    /// A selector can name the tokens of a device.
    DeviceTokens = "device-tokens",
    /// Tenants can follow the revocation lists of external authorities.
    RevocationLists = "revocation-lists",
    /// The key-encryption key can be rotated.
    KeyRotation = "key-rotation",
    /// An issuing authority can be certified by an external CA, and is denied with any certificate above it.
    SubordinateAuthorities = "subordinate-authorities",
    /// Issuing authorities publish CRLs and answer OCSP, and the times of denials are recorded.
    PublishedRevocation = "published-revocation",
    /// The setting `outbound_allow`.
    OutboundHttp = "outbound-http",
    /// Devices can renew their certificates and enrol with a token. Denials pass to successors.
    Renewal = "renewal",
    /// Device certificates are indexed by expiry time.
    ExpiryIndex = "expiry-index",
    /// The certificates of replicas and administrators can be replaced.
    CertificateReissue = "certificate-reissue",
    /// The oldest audit entries can be pruned.
    AuditRetention = "audit-retention",
    /// One command can register or revoke many certificates.
    Batches = "batches",
    /// Presence, credential and fence events are published on reserved topics.
    Events = "events",
    /// Messages and events can be sent to HTTP endpoints.
    Webhooks = "webhooks",
    /// Clients can authenticate with a JWT.
    Jwt = "jwt",
    /// Usernames may contain spaces, slashes and non-ASCII characters, and more password hashes are verified.
    ImportedPasswords = "imported-passwords",
    /// A policy can accept a broad subscription and filter its deliveries.
    FilteredSubscriptions = "filtered-subscriptions",
    /// A first-use rule can accept existing devices, and can exclude intermediates.
    FirstUseOptions = "first-use-options",
    // Release 0.4.0
    /// A policy statement can apply only to anonymous clients, or only to devices.
    AnonymousCondition = "anonymous-condition",
    /// Denials of devices, predecessors and issuers also reach credentials that have no row, or that come later.
    DerivedDenials = "derived-denials",
    /// The message log indexes the queues that need sweeping, and stores how far it has purged sessions.
    IncrementalMaintenance = "incremental-maintenance",
    /// The message log matches shared subscriptions for a broker node without a lease, and keeps a retained
    /// message whose replacement it rejects. It can also replace the credentials of a connected session.
    CompleteDelivery = "complete-delivery",
    /// The cluster authority and the certificates of broker nodes can be renewed.
    AuthorityRenewal = "authority-renewal",
    /// People can sign in to the console through an identity provider.
    SingleSignOn = "single-sign-on",
    /// Requests to webhooks and JWKS URLs can carry a stored `Authorization` header.
    OutboundAuthorization = "outbound-authorization",
    /// A JWT issuer can have an audience claim and a device format.
    JwtVariants = "jwt-variants",
    /// Bridges exchange messages with other MQTT brokers.
    Bridges = "bridges",
    /// Messages can name their publisher, and presence events can omit addresses.
    PublisherIdentity = "publisher-identity",
    // Release 0.5.0
    /// Everything that release 0.5.0 adds, such as limits in policies and stored disconnect reasons. A recovery
    /// ends with `cluster open`, and keeps no aliases.
    Format5 = "format-5",
    // Release 0.6.0
    /// Everything that release 0.6.0 adds to the replicated data.
    Format6 = "format-6",
    // Release 0.7.0
    /// Everything that release 0.7.0 adds to the replicated data, such as the quotas of plans.
    Format7 = "format-7",
    // Release 0.8.0
    /// Everything that release 0.8.0 adds to the replicated data, such as `allow everything-else`. A tenant without
    /// policies gives no rights, and the message log ends large sessions in steps.
    Format8 = "format-8",
}

impl Feature {
    /// The feature of this release. An upgrade is final once it is in use.
    pub const LATEST: Feature = Feature::Format8;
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
