//! Applies the commands about passwords, tokens and JWTs.

pub(crate) mod bridge_tokens;
pub(crate) mod jwt;
pub(crate) mod passwords;
pub(crate) mod tokens;
