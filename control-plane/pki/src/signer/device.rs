//! Device certificates: selects the issuing authority and determines the contents.

use std::time::Duration;

use revoq_credentials::lineage::{issued_serial, mark_external_origin};
use revoq_credentials::settings::format_duration;
use revoq_credentials::settings::table::REVOCATION_URL;
use revoq_credentials::x509::{self, DeviceUri, ParsedCertificate, SUPPORTED_KEYS, X509Error};
use revoq_credentials::{Authority, AuthorityName, DeviceName, Fingerprint, Millis, State, TenantName};
use revoq_rows::Reader;
use revoq_state::{NewCertificate, query};

use super::authority_chain::verify_leaf;
use super::{
    CertificateSubject, LeafKeyUsage, LeafProfile, NAMES_MAX, PublicKey, SUBJECT_CHARACTERS_MAX, StatusUrls,
    SubjectAltName, Unsigned, lint, not_before, random_id, random_serial, sealed_key, seconds,
};
use crate::error::Error;

/// A request for a device certificate.
pub struct DeviceSigningRequest {
    pub tenant: TenantName,
    pub device: DeviceName,
    /// `None` selects the [default](authority).
    pub authority: Option<AuthorityName>,
    /// Defaults to the device name.
    pub common_name: Option<String>,
    /// The lifetime. 0 means one year, or the authority's remaining lifetime if that is shorter.
    pub ttl_ms: u64,
    pub names: Vec<SubjectAltName>,
    pub public_key: PublicKey,
    /// The certificate that the device renews.
    pub predecessor: Option<Fingerprint>,
}

/// A signed certificate, not yet added to the cluster.
pub struct SignedCertificate {
    pub certificate: NewCertificate,
    /// The chain in DER, from leaf to root.
    pub chain: Vec<Vec<u8>>,
    /// Whether the lifetime was shortened to expire with the authority.
    pub ends_with_authority: bool,
}

const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1_000;
/// How far a requested lifetime may exceed the authority's remaining lifetime. Within this tolerance, the
/// lifetime is shortened instead of rejected.
///
/// The tolerance is this value or 1% of the requested lifetime, whichever is greater. It allows for an
/// authority that was created moments earlier with the same lifetime.
const TTL_TOLERANCE_MS: u64 = 5 * 60 * 1_000;

/// Determines the contents of a device certificate.
pub fn prepare(
    reader: &dyn Reader,
    request: DeviceSigningRequest,
    now: Millis,
) -> Result<UnsignedCertificate, Error> {
    let authority = authority(reader, &request.tenant, request.authority.as_ref())?;
    sealed_key(&authority)?;
    check_path(reader, &authority)?;
    let status_url = query::setting(reader, &REVOCATION_URL, None)?;
    let (not_after, ends_with_authority) = not_after(&authority, request.ttl_ms, now)?;
    let mut serial = random_serial()?;
    if let Some(predecessor) = &request.predecessor
        && query::renewals::passes_on_external_origin(reader, predecessor)?
    {
        mark_external_origin(&mut serial);
    }
    let leaf = LeafProfile {
        serial: issued_serial(serial, query::position(reader)?, request.predecessor.as_ref()).into(),
        subject: subject(&request),
        names: names(&request)?,
        public_key: request.public_key,
        usage: LeafKeyUsage::Client,
        status_urls: (status_url != REVOCATION_URL.default).then(|| StatusUrls::new(&status_url, &authority)),
        not_before: not_before(now).max(authority.not_before),
        not_after,
    };
    let unsigned = leaf.unsigned(&authority.der)?;
    Ok(UnsignedCertificate { unsigned, authority, device: request.device, leaf, ends_with_authority })
}

/// A device certificate that awaits its signature.
pub struct UnsignedCertificate {
    pub unsigned: Unsigned,
    pub authority: Authority,
    device: DeviceName,
    leaf: LeafProfile,
    ends_with_authority: bool,
}

impl UnsignedCertificate {
    /// Returns the row for a dry run. Its signature is not valid.
    pub fn draft(&self) -> Result<NewCertificate, Error> {
        self.row(self.unsigned.draft()?)
    }

    /// Adds the signature, and checks the result.
    pub fn finish(&self, signature: &[u8], now: Millis) -> Result<SignedCertificate, Error> {
        let Authority { tenant, name, issuers, .. } = &self.authority;
        let der = self.unsigned.with_signature(signature)?;
        lint::check(&der.as_slice().into(), &self.leaf, &self.authority.der)?;
        if issuers.is_some() {
            verify_leaf(&der, self.authority.chain(), now).map_err(|problem| {
                Error::Precondition(format!(
                    "the chain of authority `{tenant}/{name}` does not permit this certificate ({problem}); compare \
                     its alternative names with the chain's name constraints"
                ))
            })?;
        }
        let chain = [der.as_slice()].into_iter().chain(self.authority.chain()).map(<[u8]>::to_vec).collect();
        Ok(SignedCertificate {
            certificate: self.row(der)?,
            chain,
            ends_with_authority: self.ends_with_authority,
        })
    }

    fn row(&self, der: Vec<u8>) -> Result<NewCertificate, Error> {
        let Authority { tenant, name, .. } = &self.authority;
        describe(tenant.clone(), self.device.clone(), Some(name.clone()), der)
    }
}

/// Rejects a subordinate authority that the CAs above it deny.
fn check_path(reader: &dyn Reader, authority: &Authority) -> Result<(), Error> {
    let Authority { tenant, name, issuers, .. } = authority;
    if issuers.is_some()
        && let Some(denial) = query::authority_denial(reader, authority)?
    {
        return Err(Error::Precondition(format!(
            "authority `{tenant}/{name}` is {} by {denial} and cannot sign; use another authority",
            denial.state()
        )));
    }
    Ok(())
}

/// Parses a certificate, and rejects it if no device can authenticate with its key.
pub fn ensure_key_supported(der: &[u8]) -> Result<ParsedCertificate, Error> {
    let parsed = parse(der)?;
    if parsed.key.can_authenticate() {
        return Ok(parsed);
    }
    let remedy = format!("no device can connect with this key: {SUPPORTED_KEYS}");
    Err(Error::invalid("certificate", parsed.key, remedy))
}

/// Builds the row for a certificate that was issued here, or registered without an authority.
pub fn describe(
    tenant: TenantName,
    device: DeviceName,
    authority: Option<AuthorityName>,
    der: Vec<u8>,
) -> Result<NewCertificate, Error> {
    describe_parsed(tenant, device, authority, parse(&der)?, der)
}

/// Like [`describe`], with the result of [`parse`].
pub fn describe_parsed(
    tenant: TenantName,
    device: DeviceName,
    authority: Option<AuthorityName>,
    parsed: ParsedCertificate,
    der: Vec<u8>,
) -> Result<NewCertificate, Error> {
    Ok(NewCertificate {
        id: revoq_credentials::CertificateId(random_id()?),
        tenant,
        device,
        authority,
        fingerprint: parsed.fingerprint,
        serial: parsed.serial,
        issuer: parsed.issuer,
        issuer_text: parsed.issuer_text,
        subject_text: parsed.subject_text,
        not_before: parsed.not_before,
        not_after: parsed.not_after,
        der,
        registration: None,
        taken: None,
    })
}

/// Builds the row for a certificate, if an issuing authority of the tenant that it names signed it.
pub fn describe_issued(
    reader: &dyn Reader,
    parsed: &ParsedCertificate,
    der: &[u8],
) -> Result<Option<NewCertificate>, Error> {
    let Some(DeviceUri { tenant, device }) = parsed.device_uri() else { return Ok(None) };
    let mut authorities = query::list_authorities(reader, &tenant)?.into_iter();
    let issuer = authorities.find(|one| one.sealed_key.is_some() && x509::is_signed_by(der, &one.der));
    issuer.map(|issuer| describe(tenant, device, Some(issuer.name), der.to_vec())).transpose()
}

/// Parses a certificate strictly.
pub fn parse(der: &[u8]) -> Result<ParsedCertificate, Error> {
    x509::parse(der).map_err(|error| {
        let found = match &error {
            X509Error::TrailingBytes(trailing) => format!("{trailing} trailing bytes"),
            _ => format!("{} bytes", der.len()),
        };
        Error::invalid("certificate", found, error.to_string())
    })
}

/// Returns `true` if the tenant exists and has no authority with a signing key, not even a suspended one.
pub fn has_no_authority(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, Error> {
    let tenant_exists = query::tenant(reader, tenant)?.is_some();
    Ok(tenant_exists && query::list_authorities(reader, tenant)?.iter().all(|one| one.sealed_key.is_none()))
}

/// Returns the named authority. The default is the tenant's only active authority with a signing key or, among
/// several, the one that renews certificates.
pub fn authority(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: Option<&AuthorityName>,
) -> Result<Authority, Error> {
    let not_found = |what, value: String| Error::NotFound { what, value };
    query::tenant(reader, tenant)?.ok_or_else(|| not_found("tenant", tenant.to_string()))?;
    if let Some(name) = name {
        let found = query::authority(reader, tenant, name)?;
        let found = found.ok_or_else(|| not_found("authority", format!("{tenant}/{name}")))?;
        if found.status.state != State::Active {
            return Err(Error::Precondition(format!(
                "authority `{tenant}/{name}` is {} and cannot sign; use another authority",
                found.status.state
            )));
        }
        return Ok(found);
    }
    let mut authorities = query::list_authorities(reader, tenant)?;
    authorities.retain(|one| one.sealed_key.is_some() && one.status.state == State::Active);
    if authorities.len() > 1
        && let Some(renewing) = query::renewals::policy(reader, tenant)?.and_then(|policy| policy.authority)
        && let Some(index) = authorities.iter().position(|one| one.name == renewing)
    {
        return Ok(authorities.swap_remove(index));
    }
    match authorities.len() {
        1 => Ok(authorities.swap_remove(0)),
        0 => Err(Error::Precondition(format!(
            "tenant `{tenant}` has no authority that can sign; an administrator can create one with \
             `revoqctl authority create`"
        ))),
        _ => {
            let names: Vec<&str> = authorities.iter().map(|one| one.name.as_str()).collect();
            let remedy = format!("tenant {tenant} has several authorities; use one of {}", names.join(", "));
            Err(Error::invalid("authority", "", remedy))
        }
    }
}

/// Builds the subject. A device name may be too long for a common name. In that case the tenant is used as
/// the organization, so that the subject is not empty.
fn subject(request: &DeviceSigningRequest) -> CertificateSubject {
    let device = request.device.to_string();
    let device = (device.chars().count() <= SUBJECT_CHARACTERS_MAX).then_some(device);
    let common_name = request.common_name.clone().or(device);
    let organization = common_name.is_none().then(|| request.tenant.to_string());
    CertificateSubject { organization, common_name }
}

/// Returns the device's identity URI followed by the requested names, without duplicates.
fn names(request: &DeviceSigningRequest) -> Result<Vec<SubjectAltName>, Error> {
    if request.names.len() > NAMES_MAX {
        let found = format!("{} names", request.names.len());
        return Err(Error::invalid("subject_alternative_names", found, format!("at most {NAMES_MAX}")));
    }
    let identity = DeviceUri { tenant: request.tenant.clone(), device: request.device.clone() };
    let mut names = vec![SubjectAltName::Uri(identity.to_string())];
    for name in &request.names {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    Ok(names)
}

/// Returns the certificate's expiry time, and whether it is earlier than requested.
fn not_after(authority: &Authority, ttl_ms: u64, now: Millis) -> Result<(Millis, bool), Error> {
    let left = authority.not_after.0.saturating_sub(now.0);
    if left < 1_000 {
        return Err(Error::Precondition(format!(
            "authority `{}/{}` expired at {}; create another",
            authority.tenant, authority.name, authority.not_after
        )));
    }
    // The default lifetime is always shortened to fit, never rejected.
    let (wanted, tolerance) = match ttl_ms {
        0 => (YEAR_MS, YEAR_MS),
        requested => (requested, TTL_TOLERANCE_MS.max(requested / 100)),
    };
    if wanted.saturating_sub(left) > tolerance {
        let remedy = format!(
            "authority {} expires at {}; use at most {}, or omit it",
            authority.name,
            authority.not_after,
            format_duration(in_whole_units(left))
        );
        return Err(Error::invalid("ttl", format_duration(Duration::from_millis(ttl_ms)), remedy));
    }
    Ok((seconds(now.plus(wanted.min(left))), wanted > left))
}

/// Rounds down to the largest unit that fits: days, hours, minutes or seconds.
fn in_whole_units(ms: u64) -> Duration {
    const UNITS: [u64; 4] = [86_400_000, 3_600_000, 60_000, 1_000];
    let unit = UNITS.into_iter().find(|unit| ms >= *unit).unwrap_or(1);
    Duration::from_millis(ms / unit * unit)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use revoq_credentials::{Fingerprint, Status};

    use super::super::{AuthorityProfile, GeneratedKey, IssuingAuthority, SealedKeySigner};
    use super::*;
    use crate::seal::KeyEncryptionKey;

    const NOW: Millis = Millis(1_900_000_000_000);
    const DAY_MS: u64 = 86_400_000;

    fn ends(authority_ms: u64, ttl_ms: u64) -> Result<(u64, bool), String> {
        let authority = Authority {
            tenant: TenantName::default(),
            name: "factory".parse().expect("a name"),
            status: Status::ACTIVE,
            der: Vec::new(),
            fingerprint: Fingerprint([0; 32]),
            not_before: Millis(0),
            not_after: NOW.plus(authority_ms),
            created: Millis(0),
            sealed_key: None,
            first_use: None,
            changed: None,
            issuers: None,
        };
        let ends = not_after(&authority, ttl_ms, NOW).map_err(|error| error.to_string())?;
        Ok((ends.0.0 - NOW.0, ends.1))
    }

    /// Signs and parses a certificate for `device`.
    fn signed(device: &str) -> Result<ParsedCertificate, Error> {
        let signer = SealedKeySigner::new(Arc::new(KeyEncryptionKey::generate()?));
        let not_before = not_before(NOW);
        let not_after = NOW.plus(DAY_MS);
        let profile = AuthorityProfile { common_name: "a".into(), not_before, not_after, path_length: 0 };
        let authority = signer.new_authority(&profile, None)?;
        let request = DeviceSigningRequest {
            predecessor: None,
            tenant: TenantName::default(),
            device: device.parse().expect("a name"),
            authority: None,
            common_name: None,
            ttl_ms: 0,
            names: Vec::new(),
            public_key: GeneratedKey::new()?.public(),
        };
        let leaf = LeafProfile {
            serial: random_serial()?.into(),
            subject: subject(&request),
            names: names(&request)?,
            public_key: request.public_key,
            usage: LeafKeyUsage::Client,
            status_urls: None,
            not_before,
            not_after,
        };
        let issuing =
            IssuingAuthority { certificate: &authority.certificate, sealed_key: &authority.sealed_key };
        parse(&signer.sign(issuing, &leaf)?)
    }

    #[test]
    fn certificates_name_their_device() -> Result<(), Error> {
        let longest = "\u{fc}".repeat(64);
        for device in ["pump-7", "Pumpe 7 (S\u{fc}d)", "CN=x, O=y", "\u{6c34} \u{2116}3", &longest] {
            let parsed = signed(device)?;
            assert_eq!(parsed.common_name.as_deref(), Some(device));
            assert_eq!(parsed.device_uri().map(|uri| uri.device), Some(device.parse().expect("a name")));
        }
        let too_long = "\u{1f600}".repeat(128);
        let parsed = signed(&too_long)?;
        assert_eq!(parsed.subject_text, "O=default");
        assert_eq!(parsed.device_uri().map(|uri| uri.device), Some(too_long.parse().expect("a name")));
        Ok(())
    }

    #[test]
    fn a_lifetime_slightly_beyond_the_authority_is_shortened() {
        let ten_years = 3_650 * DAY_MS;
        for (authority, requested, expected) in [
            (ten_years, 0, (365 * DAY_MS, false)),
            (30 * DAY_MS, 0, (30 * DAY_MS, true)),
            (ten_years, ten_years, (ten_years, false)),
            (ten_years - 7_000, ten_years, (ten_years - 7_000, true)),
            (60_000, 300_000, (60_000, true)),
        ] {
            assert_eq!(ends(authority, requested), Ok(expected), "{authority} {requested}");
        }
        let refused = ends(ten_years - 971, 2 * ten_years).expect_err("far too long");
        assert!(refused.starts_with("ttl `7300d` is not valid: authority factory expires at "), "{refused}");
        assert!(refused.ends_with("use at most 3649d, or omit it"), "{refused}");
        let refused = ends(5_000_000, 36_000_000).expect_err("too long");
        assert!(refused.starts_with("ttl `10h`") && refused.contains("at most 1h"), "{refused}");
    }
}
