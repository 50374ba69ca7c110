//! Tests the parsers, the policies and the states of credentials.

mod imported_hashes;
mod names;
mod policy;
mod states;
mod support;
mod x509;
