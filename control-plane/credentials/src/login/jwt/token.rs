//! Checks a JWT against an issuer (RFC 7519 section 7.2).
//!
//! `jsonwebtoken` verifies only the signature, because its validation of claims reads the system clock.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::variant::trust_domain_id;
use super::{JwtAlgorithm, JwtBasis, JwtIssuer, JwtKey};
use crate::ids::{Fingerprint, Millis};
use crate::limits::{JWT_BYTES_MAX, JWT_CLOCK_SKEW_MS, JWT_TEXT_BYTES_MAX};
use crate::names::{DeviceName, shorten};

/// Why a JWT does not satisfy its issuer's settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum InvalidJwt {
    #[error("not a signed JWT: expected a header, claims and a signature in base64url, separated by dots")]
    Malformed,
    #[error("the JWT exceeds the limit jwt_bytes_max of {JWT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the JWT has a critical header parameter, and none is supported")]
    Critical,
    #[error("the JWT's header parameter `{0}` is invalid or not supported")]
    Header(&'static str),
    #[error("the JWT's algorithm {0} needs a secret of at least {least} bytes", least = .0.secret_bytes_min())]
    ShortSecret(JwtAlgorithm),
    #[error("the JWT's algorithm {0:?} is not accepted")]
    Algorithm(String),
    #[error("the JWT's signing key is unknown")]
    UnknownKey,
    #[error("the JWT's signature is invalid")]
    Signature,
    #[error("the JWT's claim `{0}` is missing or invalid")]
    Claim(String),
    #[error("the JWT's claim `{0}` is missing or invalid: the issuer's device format requires {1}")]
    Device(String, String),
    #[error("the JWT's claim `{0}` must be in Unicode NFC, without white space around it")]
    NotNormalized(String),
    #[error("the JWT's claim `{0}` is not verified: its claim `{0}_verified` is false")]
    Unverified(String),
    #[error("the JWT's audience is not accepted: see its claim `{0}`")]
    Audience(String),
    #[error("the JWT's optional claim `jti` must be a string of at most {JWT_TEXT_BYTES_MAX} bytes")]
    Id,
    #[error("the JWT's audience is not accepted: the issuer's audience claim `{0}` is missing")]
    NoAudience(String),
    #[error("the JWT is not valid yet: its `nbf` or `iat` is in the future")]
    NotYetValid,
}

/// A JWT in the compact serialization. It is a secret, so there is no `Debug`.
pub struct UnverifiedJwt<'a> {
    signed: &'a str,
    signature: &'a str,
    header: Value,
    claims: Value,
}

/// The claims of a JWT that its issuer has signed. The JWT may have expired.
pub struct JwtClaims {
    /// The device that the JWT names.
    pub device: DeviceName,
    /// The time of issue, if the JWT states it.
    pub issued: Option<Millis>,
    /// The last millisecond before `exp`.
    pub not_after: Millis,
    /// The conditions of the acceptance.
    pub basis: JwtBasis,
}

impl<'a> UnverifiedJwt<'a> {
    /// Whether a password is worth parsing: it has three parts, and the first can encode a JSON object.
    pub fn is_plausible(password: &[u8]) -> bool {
        matches!(password.trim_ascii(), [b'e', b'y' | b'w', ..])
            && password.split(|&byte| byte == b'.').count() == 3
    }

    /// Parses a JWT, ignoring whitespace around it. Of duplicate members, the last counts (RFC 7519 section 4).
    pub fn parse(text: &'a [u8]) -> Result<UnverifiedJwt<'a>, InvalidJwt> {
        if text.len() > JWT_BYTES_MAX {
            return Err(InvalidJwt::TooLarge);
        }
        UnverifiedJwt::split(text.trim_ascii()).ok_or(InvalidJwt::Malformed)
    }

    fn split(text: &'a [u8]) -> Option<UnverifiedJwt<'a>> {
        let (signed, signature) = std::str::from_utf8(text).ok()?.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let object = |part: &str| {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok().filter(Value::is_object)
        };
        Some(UnverifiedJwt { signed, signature, header: object(header)?, claims: object(claims)? })
    }

    /// The claim `iss`. In a JWT-SVID without one, the SPIFFE ID of the trust domain stands for it.
    pub fn issuer(&self) -> Option<&str> {
        match self.claims.get("iss") {
            Some(issuer) => issuer.as_str(),
            None => trust_domain_id(self.claims["sub"].as_str()?),
        }
    }

    /// The ID by which the JWT is revoked: its `jti`, or else `sha256:` and a hash of its header and claims.
    /// The hash omits the signature, because ECDSA signatures are malleable.
    pub fn id(&self) -> String {
        match self.claims["jti"].as_str().filter(|id| !id.is_empty()) {
            Some(id) => id.to_owned(),
            None => format!("sha256:{}", hex::encode(Fingerprint::of(self.signed.as_bytes()).0)),
        }
    }

    /// Verifies the signature, and then the claims. The caller has matched `iss`. `open` decrypts a secret.
    pub fn verify(
        &self,
        issuer: &JwtIssuer,
        now: Millis,
        open: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<JwtClaims, InvalidJwt> {
        let (algorithm, key) = self.signer(&issuer.keys, &issuer.config.algorithms, open)?;
        let config = &issuer.config;
        if self.claims["iss"].is_null() && !config.is_spiffe() {
            return Err(invalid_claim("iss"));
        }
        let variant = config.variant.clone().unwrap_or_default();
        let audience = self.audience(&variant.audience_claim, &config.audiences)?;
        let issued = self.time("iat")?;
        if issued.max(self.time("nbf")?) > Some(now.plus(JWT_CLOCK_SKEW_MS)) {
            return Err(InvalidJwt::NotYetValid);
        }
        let not_after = self.time("exp")?.ok_or_else(|| invalid_claim("exp"))?.minus(1);
        let device = variant.device_format.device(&config.device_claim, self.claim(&config.device_claim))?;
        self.check_verified(&config.device_claim)?;
        // A `jti` that no revocation could name must not be accepted.
        let id = self.id();
        if id.len() > JWT_TEXT_BYTES_MAX || self.claims.get("jti").is_some_and(|id| !id.is_string()) {
            return Err(InvalidJwt::Id);
        }
        let basis = JwtBasis {
            issuer: issuer.name.clone(),
            issuer_fingerprint: issuer.fingerprint(),
            id_fingerprint: issuer.id_fingerprint(&id),
            key_fingerprint: issuer.key_fingerprint(key),
            rule_fingerprint: issuer.rule_fingerprint(audience, algorithm),
            id,
        };
        Ok(JwtClaims { device, issued, not_after, basis })
    }

    /// Verifies only the signature, with public keys. The caller must check the returned claims.
    pub fn signed_claims(self, keys: &[JwtKey]) -> Result<Value, InvalidJwt> {
        let algorithms =
            Vec::from_iter(JwtAlgorithm::ALL.into_iter().filter(|one| one.secret_bytes_min() == 0));
        self.signer(keys, &algorithms, &|_| None)?;
        Ok(self.claims)
    }

    /// Finds the committed key that made the signature. Keys and URLs in the header are never used.
    fn signer<'k>(
        &self,
        keys: &'k [JwtKey],
        algorithms: &[JwtAlgorithm],
        open: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(JwtAlgorithm, &'k JwtKey), InvalidJwt> {
        self.check_header()?;
        let name = self.header["alg"].as_str().unwrap_or_default();
        let algorithm = name.parse().ok().filter(|algorithm| algorithms.contains(algorithm));
        let algorithm = algorithm.ok_or_else(|| InvalidJwt::Algorithm(shorten(name)))?;
        let id = self.header["kid"].as_str();
        let has_id = |key: &JwtKey| id.zip(key.id.as_deref()).is_none_or(|(named, own)| named == own);
        let mut keys = keys.iter().filter(|key| has_id(key) && key.supports(algorithm)).peekable();
        keys.peek().ok_or(InvalidJwt::UnknownKey)?;
        let key = keys.find(|key| key.verifies(algorithm, self.signed, self.signature, open) == Some(true));
        let key = key.ok_or(InvalidJwt::Signature)?;
        if key.is_too_short(algorithm, open) {
            return Err(InvalidJwt::ShortSecret(algorithm));
        }
        Ok((algorithm, key))
    }

    /// Rejects a malformed `kid`, and a payload that is declared as nested, encrypted, compressed or unencoded.
    fn check_header(&self) -> Result<(), InvalidJwt> {
        let header = &self.header;
        if header.get("crit").is_some() {
            return Err(InvalidJwt::Critical);
        }
        let content = header["cty"].as_str().unwrap_or_default().to_ascii_lowercase();
        let faults = [
            ("kid", !matches!(header["kid"], Value::Null | Value::String(_))),
            ("cty", matches!(content.as_str(), "jwt" | "application/jwt")),
            ("enc", !header["enc"].is_null()),
            ("zip", !header["zip"].is_null()),
            ("b64", !matches!(header["b64"], Value::Null | Value::Bool(true))),
        ];
        faults
            .into_iter()
            .find(|(_, applies)| *applies)
            .map_or(Ok(()), |(name, _)| Err(InvalidJwt::Header(name)))
    }

    /// Finds the accepted audience that `claim` contains. A JWT whose `aud` lacks it is for another recipient
    /// (RFC 7519 section 4.1.3), whichever claim is configured.
    fn audience<'c>(&self, claim: &str, accepted: &'c [String]) -> Result<&'c str, InvalidJwt> {
        let named = self.claim(claim);
        let standard = self.claims.get("aud");
        if named.is_null() {
            return Err(InvalidJwt::NoAudience(claim.to_owned()));
        }
        let at_fault = if accepted.iter().any(|own| contains(named, own)) { "aud" } else { claim };
        let mut accepted = accepted.iter().map(String::as_str);
        let found =
            accepted.find(|own| contains(named, own) && standard.is_none_or(|all| contains(all, own)));
        found.ok_or_else(|| InvalidJwt::Audience(at_fault.to_owned()))
    }

    /// Rejects an address or phone number that the issuer marks as unverified (OIDC Core 1.0 section 5.1), because
    /// anyone may have entered it. A missing flag is accepted: issuers of service accounts often send none.
    fn check_verified(&self, claim: &str) -> Result<(), InvalidJwt> {
        if !claim.ends_with("email") && !claim.ends_with("phone_number") {
            return Ok(());
        }
        // Some issuers send the flag as a string.
        let flag = self.claim(&format!("{claim}_verified"));
        let is_false = *flag == false || flag.as_str().is_some_and(|text| text.eq_ignore_ascii_case("false"));
        if is_false { Err(InvalidJwt::Unverified(claim.to_owned())) } else { Ok(()) }
    }

    /// Looks up a claim by its name or a JSON Pointer. A missing claim is null.
    fn claim(&self, name: &str) -> &Value {
        self.claims.get(name).or_else(|| self.claims.pointer(name)).unwrap_or(&Value::Null)
    }

    /// Reads an optional `NumericDate`, which is in seconds and may have a fraction.
    fn time(&self, claim: &str) -> Result<Option<Millis>, InvalidJwt> {
        let Some(value) = self.claims.get(claim) else { return Ok(None) };
        let time = value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let time = time.ok_or_else(|| invalid_claim(claim))?;
        Ok(Some(Millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))))
    }
}

/// Whether a claim is `text`, or an array of strings that includes it.
fn contains(claim: &Value, text: &str) -> bool {
    let all = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    all.iter().all(Value::is_string) && all.iter().any(|one| one.as_str() == Some(text))
}

fn invalid_claim(name: &str) -> InvalidJwt {
    InvalidJwt::Claim(name.to_owned())
}
