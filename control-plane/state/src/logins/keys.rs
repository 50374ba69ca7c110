//! [Row keys](crate::keys) for passwords, tokens and JWTs.
//!
//! | table | key | row |
//! |---|---|---|
//! | `pw` | tenant, username | [`Password`](revoq_credentials::Password) |
//! | `pf` | fingerprint | tenant and username of a password |
//! | `pd` | tenant, device, username | username |
//! | `to` | fingerprint | [`Token`](revoq_credentials::Token) |
//! | `td` | tenant, device, fingerprint | – |
//! | `ji` | tenant, issuer | [`JwtIssuer`] |
//! | `jn` | tenant | the number of JWT issuers that were ever created |
//! | `jd` | tenant, device | [`JwtIdentity`](revoq_credentials::login::jwt::JwtIdentity), also of deleted devices |
//! | `jf` | fingerprint | tenant and device of a JWT identity |
//! | `jr` | tenant, SHA-256 of `iss`, SHA-256 of the JWT ID | [`RevokedJwt`](crate::logins::RevokedJwt) |
//! | `js` | tenant | the size of its `jr` rows since format 4, in bytes |
//! | `jb` | tenant, block number | a block of the Bloom filter of the revoked JWT IDs that have no `jr` row |
//! | `jx` | tenant | the name of a deleted tenant that still has JWT rows |
//! | `jk` | tenant, SHA-256 of `iss` | [`JwtKeyHistory`](crate::logins::JwtKeyHistory) |

use revoq_credentials::login::jwt::JwtIssuer;
use revoq_credentials::{DeviceName, Fingerprint, TenantName, TokenId, Username};
use sha2::{Digest, Sha256};

use crate::keys::RowKeyBuilder;

pub(crate) fn passwords(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"pw").text(tenant).end()
}

pub(crate) fn password(tenant: &TenantName, username: &Username) -> Vec<u8> {
    RowKeyBuilder(passwords(tenant)).text(username).end()
}

pub(crate) fn password_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"pf").bytes(&fingerprint.0).end()
}

pub(crate) fn passwords_of_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(b"pd").text(tenant).text(device).end()
}

pub(crate) fn password_of_device(tenant: &TenantName, device: &DeviceName, username: &Username) -> Vec<u8> {
    RowKeyBuilder(passwords_of_device(tenant, device)).text(username).end()
}

pub(crate) const TOKENS: [u8; 2] = *b"to";

pub(crate) fn token(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&TOKENS).bytes(&fingerprint.0).end()
}

/// The key prefix of the token with this id.
pub(crate) fn token_by_id(id: &TokenId) -> Vec<u8> {
    RowKeyBuilder::of(&TOKENS).bytes(&id.0).end()
}

pub(crate) fn tokens(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"td").text(tenant).end()
}

pub(crate) fn tokens_of_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(tokens(tenant)).text(device).end()
}

pub(crate) fn token_of_device(tenant: &TenantName, device: &DeviceName, token: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder(tokens_of_device(tenant, device)).bytes(&token.0).end()
}

pub(crate) const JWT_ISSUERS: [u8; 2] = *b"ji";
pub(crate) const JWT_ISSUERS_CREATED: [u8; 2] = *b"jn";
pub(crate) const JWT_IDENTITIES: [u8; 2] = *b"jd";
pub(crate) const REVOKED_JWTS: [u8; 2] = *b"jr";
pub(crate) const JWT_KEY_HISTORIES: [u8; 2] = *b"jk";
pub(crate) const REVOKED_JWT_BYTES: [u8; 2] = *b"js";
pub(crate) const REVOKED_JWT_FILTER: [u8; 2] = *b"jb";
pub(crate) const JWT_REMOVALS: [u8; 2] = *b"jx";

/// A tenant's rows in one of the tables above.
pub(crate) fn jwt_rows(table: [u8; 2], tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&table).text(tenant).end()
}

pub(crate) fn jwt_issuer(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_ISSUERS, tenant)).text(name).end()
}

pub(crate) fn jwt_key_history(tenant: &TenantName, iss: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_KEY_HISTORIES, tenant)).bytes(&Sha256::digest(iss)).end()
}

pub(crate) fn jwt_identity(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_IDENTITIES, tenant)).text(device).end()
}

pub(crate) fn jwt_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"jf").bytes(&fingerprint.0).end()
}

pub(crate) fn revoked_jwt(issuer: &JwtIssuer, id: &str) -> Vec<u8> {
    RowKeyBuilder(revoked_jwts(issuer)).bytes(&Sha256::digest(id)).end()
}

pub(crate) fn revoked_jwt_block(tenant: &TenantName, block: u16) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(REVOKED_JWT_FILTER, tenant)).bytes(&block.to_be_bytes()).end()
}

pub(crate) fn revoked_jwts(issuer: &JwtIssuer) -> Vec<u8> {
    let key = RowKeyBuilder(jwt_rows(REVOKED_JWTS, &issuer.tenant));
    key.bytes(&Sha256::digest(&issuer.config.issuer)).end()
}
