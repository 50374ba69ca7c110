//! The types that every node needs: identifiers, names, certificates, policies, settings, events and admission.
//!
//! This crate does no I/O: no clock, randomness, sockets or files. Replicas change the state with `revoq-state`,
//! which emits an [`Event`] for each change. A broker node applies those events to its [`View`], which reports the
//! [`AffectedPrincipals`], and queries the view for an [`AdmissionVerdict`] on each connection.

pub mod admission;
pub mod audit;
pub mod authority_path;
pub mod bridge;
pub mod cause;
mod codec;
pub mod event;
pub mod expiry;
pub mod features;
mod first_use;
pub mod ids;
pub mod limits;
pub mod lineage;
pub mod login;
pub mod names;
pub mod outcome;
pub mod pem;
pub mod policy;
pub mod records;
pub mod selector;
pub mod settings;
pub mod state;
pub mod subordinate;
pub mod text_encoding;
pub mod x509;

pub use admission::{
    AdmissionVerdict, AffectedPrincipals, ExternalAuthorities, Principal, QualifiedDevice, RejectionCause,
    SecretCredential, SecretKind, TransportCredential, UnregisteredCertificate, View, ViewBuilder,
};
pub use authority_path::{
    CertificateChain, IssuerHold, KnownIntermediate, LockoutCause, PathCertificate, PathDenial, RevokedSerial,
};
pub use cause::Cause;
pub use event::{Change, Denial, DeviceDenial, Event, LabelChange, Peer, Rebalance};
pub use features::Feature;
pub use first_use::{CaDefect, CaDefects, FirstUse, FirstUseOptions, NotTaken, Taken, Template};
pub use ids::{CertificateId, Fingerprint, Millis, NodeId, ParsedSerialNumber, Revision, Serial, TokenId};
pub use login::{
    HashError, ImportedHash, MosquittoAlgorithm, MosquittoHash, Password, ScramVerifier, Token, TokenText,
    Verifier, check_iterations,
};
pub use names::{
    AdministratorName, AuthorityName, CrlSourceName, DeviceName, JwtIssuerName, Label, LabelKey, LabelValue,
    Labels, NameError, NodeName, PolicyName, TenantName, Username,
};
pub use outcome::{ObjectKind, Outcome, Refusal};
pub use policy::{
    Attachment, AuthorizationDecision, CompiledPolicyRules, Policy, PolicyError, Subject, TenantPolicies,
    TopicMap,
};
pub use records::node_fence::{NodeFence, NodeFenceStep, NodeFencing};
pub use records::{
    Administrator, AuditEntry, Authority, AuthorityView, Certificate, ConsoleSignIn, Device,
    DeviceCredential, Drained, Node, NodeKind, Role, SealedTicketKeys, Shown, Tenant,
};
pub use selector::{Issuer, Selector};
pub use settings::{
    AnonymousClientPolicy, ClientCertificateMode, DeniedPublishPolicy, ExpiredLeaseConnectPolicy,
    LeaseGracePeriod, MessageAccess, SessionStorageMode, Settings,
};
pub use state::{IllegalTransition, RevocationReason, State, Status, Transition};
