//! Issuing and external authorities, and the links to the certificates below them.
//!
//! For a *subordinate* authority, the cluster generates the key and stores it in an [`AuthorityRequest`]. The chain
//! that an external CA signs turns the request into an authority, and a later chain for the same key renews it.

mod command;
mod external_key;
pub(crate) mod keys;
pub(crate) mod query;
mod rows;

pub use command::{SignedChain, SubordinateOperation};
pub use external_key::{EXTERNAL_KEYS_MAX, ExternalKey, ExternalKeyRow, NewResponder, ResponderCertificate};
pub use rows::{AuthorityRequest, UNRECORDED_PER_AUTHORITY_MAX, UnrecordedCertificate};
