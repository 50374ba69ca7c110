//! Tenants, devices, certificates, passwords, tokens and authorities: states, commands, events, view.
//!
//! This crate is the domain model and does no I/O: no clock, randomness, sockets or files. A replica passes
//! [`Command`]s in log order to [`apply()`], which reads through a [`Reader`] and returns the rows to write,
//! the outcome or refusal, and the [`Event`] for broker nodes. A broker node applies those events to its
//! [`View`] and queries the view for an [`AdmissionVerdict`] on each connection.
//!
//! ```text
//!  administrator ── Command ──▶ apply(reader) ──▶ AppliedCommand { writes, result, event }
//!                                   │                                             │
//!                         rows, audit entries                                     ▼
//!                                   ▼                                 View::apply ──▶ AffectedPrincipals
//!                            query::* (reads)                         View::verdict(principal, now)
//! ```
//!
//! A dry run calls [`apply()`] on the current state and discards the writes, so it reports the same counts as
//! the real command.

mod admission;
pub mod apply;
pub mod audit;
mod authority_path;
pub mod cluster_time;
mod codec;
pub mod command;
pub mod crl;
mod crl_edition;
pub mod crl_import;
mod device_credential;
pub mod duration;
pub mod epoch;
pub mod event;
pub mod expiry;
mod external_authorities;
pub mod features;
mod first_use;
mod idempotency;
pub mod ids;
mod imported_hash;
pub mod jwt;
mod kept_fence;
pub mod key_rotation;
mod keys;
pub mod limits;
pub mod lineage;
#[cfg(test)]
mod model;
pub mod names;
pub mod node_fence;
pub mod outcome;
mod packed_set;
mod password;
pub mod plan;
pub mod policy;
mod principal;
pub mod publication;
pub mod query;
pub mod records;
pub mod renewal;
pub mod replay;
mod restored;
pub mod selector;
pub mod settings;
pub mod sign_in;
pub mod state;
pub mod subordinate;
mod token;
mod transaction;
pub mod view;
pub mod webhook;
pub mod will;
pub mod x509;

pub use admission::{AdmissionVerdict, RejectionCause};
pub use apply::{AppliedCommand, apply};
pub use authority_path::{
    CertificateChain, IssuerHold, KnownIntermediate, LockoutCause, PathCertificate, PathDenial, RevokedSerial,
};
pub use command::{Command, NewCertificate, NewNode, NewPassword, NewToken, Operation};
pub use device_credential::DeviceCredential;
pub use event::{Change, Denial, DeviceDenial, Event, LabelChange, Peer, Rebalance};
pub use external_authorities::{ExternalAuthorities, UnregisteredCertificate};
pub use features::Feature;
pub use first_use::{FirstUse, FirstUseOptions, NotTaken, Taken, Template};
pub use idempotency::IdempotentRequest;
pub use ids::{CertificateId, Fingerprint, Millis, NodeId, ParsedSerialNumber, Revision, Serial, TokenId};
pub use imported_hash::{HashError, ImportedHash};
pub use kept_fence::{FenceEnd, KeptFence, KeptFenceNode, StoredFenceRange};
pub use names::JwtIssuerName;
pub use names::{
    AdministratorName, AuthorityName, CrlSourceName, DeviceName, LabelKey, LabelValue, Labels, NameError,
    NodeName, PolicyName, TenantName, Username,
};
pub use node_fence::{NodeFence, NodeFenceStep, NodeFencing};
pub use outcome::{Error, Outcome, Refusal};
pub use password::{MosquittoAlgorithm, MosquittoHash, Password, ScramVerifier, Verifier, check_iterations};
pub use policy::{
    Attachment, AuthorizationDecision, CompiledPolicyRules, Policy, PolicyError, Subject, TenantPolicies,
    TopicMap,
};
pub use principal::{Principal, SecretCredential, SecretKind, TransportCredential};
pub use records::{
    Administrator, AuditEntry, Authority, AuthorityView, Certificate, Cluster, Companion, Device, Drained,
    JoinToken, Node, NodeKind, Registration, Role, SealedTicketKeys, Seat, Shown, Tenant,
};
pub use restored::{RecalledCertificate, ReplayProgress, RestoreState};
pub use selector::{Issuer, SELECTOR_MATCH_MAX, Selector};
pub use settings::{
    AnonymousClientPolicy, ClientCertificateMode, DeniedPublishPolicy, ExpiredLeaseConnectPolicy,
    LeaseGracePeriod, MessageAccess, SessionStorageMode, Settings,
};
pub use sign_in::{ConsoleSignIn, SignInStep};
pub use state::{IllegalTransition, RevocationReason, State, Status, Transition};
pub use token::{Token, TokenText};
pub use view::{AffectedPrincipals, View, ViewBuilder};
