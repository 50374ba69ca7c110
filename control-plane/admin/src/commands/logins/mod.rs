//! Passwords, tokens and JWTs of devices, and the credentials of administrators.

pub mod administrator;
pub mod api_token;
pub mod console;
pub(crate) mod declared;
pub mod jwt;
pub mod password;
mod password_import;
mod prerequisites;
pub mod sso;
pub mod token;
