//! Queries about passwords, tokens and JWTs.

pub(crate) mod jwt;
mod passwords;
mod tokens;

pub use passwords::{PasswordFilter, list_passwords, password, password_by_fingerprint, passwords_of_device};
pub use tokens::{TokenFilter, list_tokens, token, token_by_id, tokens_of_device};
