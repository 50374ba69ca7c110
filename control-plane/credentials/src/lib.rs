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
mod device_name;
pub mod duration;
pub mod event;
pub mod features;
mod first_use;
mod held;
pub mod ids;
mod kept_fence;
mod keys;
pub mod limits;
#[cfg(test)]
mod model;
pub mod names;
mod once;
pub mod outcome;
mod password;
pub mod plan;
pub mod policy;
mod principal;
pub mod query;
pub mod records;
pub mod replay;
mod restored;
pub mod selector;
pub mod settings;
pub mod sign_in;
pub mod state;
mod token;
mod transaction;
pub mod view;
pub mod will;
pub mod x509;

pub use admission::{Cause, Verdict};
pub use apply::{Applied, apply};
pub use authority_path::{Chain, PathCertificate, PathDenial, RevokedSerial};
pub use command::{Command, NewCertificate, NewNode, NewPassword, NewToken, Operation};
pub use event::{AuthorityView, Change, Denial, Event, Peer, Rebalance};
pub use features::Feature;
pub use first_use::{ExternalAuthorities, FirstUse, Newcomer, NotTaken, Taken, Template};
pub use held::Held;
pub use ids::{CertificateId, Fingerprint, Millis, NodeId, Revision, Serial, SerialText, TokenId};
pub use kept_fence::{FenceEnd, KeptFence, KeptFenceNode, KeptFences};
pub use names::{
    AdministratorName, AuthorityName, DeviceName, LabelKey, LabelValue, Labels, NameError, NodeName,
    PolicyName, TenantName, Username,
};
pub use once::Once;
pub use outcome::{Error, Outcome, Refusal};
pub use password::{MosquittoAlgorithm, MosquittoHash, Password, ScramVerifier, Verifier, check_iterations};
pub use policy::{Attachment, Decision, Policies, Policy, PolicyError, Rules, Subject, TopicMap};
pub use principal::{Credential, Principal, Secret, SecretKind};
pub use records::{
    Administrator, AuditEntry, Authority, Certificate, Cluster, Companion, Device, Drained, JoinToken, Node,
    NodeKind, Registration, Role, SealedTicketKeys, Seat, Shown, Tenant,
};
pub use restored::{RecalledCertificate, ReplayProgress, Restored};
pub use selector::{Issuer, SELECTOR_MATCH_MAX, Selector};
pub use settings::{
    Anonymous, ClientCertificate, DeniedPublish, Keeping, MessageAccess, Settings, StaleGrace, StaleNew,
};
pub use sign_in::{SignIn, SignInStep};
pub use state::{IllegalTransition, RevocationReason, State, Status, Transition};
pub use token::{Token, TokenText};
pub use view::{Affected, View};
