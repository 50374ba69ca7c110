//! Explains why `webpki` rejected a path. Its errors name neither the certificate nor the feature at fault.

use webpki::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::FromDer;

use super::name_id::id_of;
use super::path::{ISSUER_EXPIRED, ISSUER_NOT_VALID_YET};
use super::version_1::is_signed_strongly;
use super::{PublicKeyType, dotted, name_text};

/// The extensions that `webpki` accepts as critical.
const SUPPORTED_EXTENSIONS: [&str; 6] =
    ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.31", "2.5.29.37"];

/// The leaf, the intermediates that the client sent, and the authority.
struct Chain<'a>(Vec<X509Certificate<'a>>);

/// Describes an error for DER certificates: the leaf, the intermediates, and last the authority.
pub(super) fn describe(error: &Error, certificates: &[&[u8]]) -> String {
    let chain = Chain::read(certificates);
    let found = match error {
        Error::CaUsedAsEndEntity => Some("it is a CA certificate".to_owned()),
        Error::EndEntityUsedAsCa => Some("an intermediate in its chain is not a CA certificate".to_owned()),
        Error::CertExpired { .. } => Some(ISSUER_EXPIRED.to_owned()),
        Error::CertNotValidYet { .. } => Some(ISSUER_NOT_VALID_YET.to_owned()),
        Error::PathLenConstraintViolated => {
            Some("its chain exceeds an intermediate's path length constraint".to_owned())
        }
        Error::MaximumPathDepthExceeded => Some("its chain has more than 6 intermediates".to_owned()),
        Error::RequiredEkuNotFoundContext(_) | Error::EmptyEkuExtension => chain.without_client_usage(),
        Error::UnsupportedCriticalExtension => chain.find(critical_extension),
        Error::UnsupportedCertVersion => chain.find(old_version),
        Error::BadDerTime => chain.find(early_date),
        Error::TrailingData(_) => chain.find(unique_identifier),
        Error::NameConstraintViolation => chain
            .find(unsupported_constraint)
            .or_else(|| Some("it violates the name constraints of a CA in its chain".to_owned())),
        Error::UnknownIssuer
        | Error::InvalidSignatureForPublicKey
        | Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => return broken_link(certificates),
        _ => None,
    };
    found.unwrap_or_else(|| {
        format!("a certificate in its chain is not encoded as RFC 5280 requires ({error})")
    })
}

/// Describes the first link, from the leaf upwards, that path validation does not accept.
pub(super) fn broken_link(certificates: &[&[u8]]) -> String {
    let chain = Chain::read(certificates);
    let mut at = 0;
    // The bound ends a cycle of cross-certificates.
    for _ in 1..chain.0.len() {
        let signed = &chain.0[at];
        // From the authority downwards, so that the client's copy of it does not take its place.
        let issuers = || {
            let all = chain.0.iter().enumerate().skip(1).rev();
            all.filter(|(_, issuer)| id_of(issuer.subject()) == id_of(signed.issuer()))
        };
        match (issuers().find(|(_, issuer)| is_accepted(signed, issuer)), issuers().next()) {
            (Some((next, _)), _) if next + 1 < chain.0.len() => at = next,
            (None, Some((_, issuer))) if issuer.subject().as_raw() != signed.issuer().as_raw() => {
                return format!(
                    "{} spells the name of its issuer {} with other string types, case or spaces than the issuer does",
                    chain.noun(at),
                    quoted(&name_text(issuer.subject()))
                );
            }
            (None, Some((_, issuer))) => return format!("{} {}", chain.noun(at), signature(signed, issuer)),
            _ => break,
        }
    }
    "no valid path leads to the authority".to_owned()
}

fn is_accepted(signed: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    !has_ecdsa_parameters(signed) && is_signed_strongly(signed, issuer)
}

/// Some CAs write NULL parameters, as for RSA. The signature is then valid, but `webpki` does not know its algorithm.
fn has_ecdsa_parameters(signed: &X509Certificate<'_>) -> bool {
    let algorithm = &signed.signature_algorithm;
    algorithm.parameters.is_some() && dotted(&algorithm.algorithm).starts_with("1.2.840.10045.4.3.")
}

/// Describes a signature that cannot be verified, as a clause without its subject. Both arguments are DER.
pub(crate) fn unsupported_signature(signed: &[u8], issuer: &[u8]) -> String {
    match &Chain::read(&[signed, issuer]).0[..] {
        [signed, issuer] => signature(signed, issuer),
        _ => "has an unsupported signature".to_owned(),
    }
}

/// Quotes a name that a client may have chosen, for one line of a log.
pub(crate) fn quoted(name: &str) -> String {
    format!("`{name:.200}`").replace(char::is_control, "?")
}

impl<'a> Chain<'a> {
    fn read(certificates: &[&'a [u8]]) -> Chain<'a> {
        Chain(certificates.iter().filter_map(|&der| Some(X509Certificate::from_der(der).ok()?.1)).collect())
    }

    fn noun(&self, position: usize) -> String {
        match position {
            0 => "it".to_owned(),
            _ => format!("the CA certificate {}", quoted(&name_text(self.0[position].subject()))),
        }
    }

    /// Describes the first certificate that has a problem.
    fn find(&self, problem: impl Fn(&X509Certificate<'_>) -> Option<String>) -> Option<String> {
        self.0
            .iter()
            .enumerate()
            .find_map(|(at, one)| problem(one).map(|text| format!("{} {text}", self.noun(at))))
    }

    fn without_client_usage(&self) -> Option<String> {
        let lacks = |one: &X509Certificate<'_>| {
            one.extended_key_usage().ok().flatten().is_some_and(|usage| !usage.value.client_auth)
        };
        let usage = match self.0.iter().position(lacks)? {
            0 => "its extended key usage".to_owned(),
            at => format!("the extended key usage of {}", self.noun(at)),
        };
        Some(format!("{usage} excludes client authentication: it must list clientAuth"))
    }
}

fn critical_extension(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut critical = certificate.extensions().iter().filter(|extension| extension.critical);
    let found =
        critical.find(|extension| !SUPPORTED_EXTENSIONS.contains(&dotted(&extension.oid).as_str()))?;
    Some(format!("has the critical extension {}, which is not supported", oid_name(&found.oid)))
}

fn old_version(certificate: &X509Certificate<'_>) -> Option<String> {
    let version = certificate.version().0.saturating_add(1);
    (version != 3).then(|| format!("is X.509 v{version}, which is not supported at that place in a chain"))
}

fn early_date(certificate: &X509Certificate<'_>) -> Option<String> {
    let is_early = certificate.validity().not_before.timestamp() < 0;
    is_early.then(|| "has a notBefore date before 1970, which is not supported".to_owned())
}

fn unique_identifier(certificate: &X509Certificate<'_>) -> Option<String> {
    let has_one = certificate.issuer_uid.is_some() || certificate.subject_uid.is_some();
    has_one.then(|| "has an issuerUniqueID or subjectUniqueID field, which is not supported".to_owned())
}

fn unsupported_constraint(certificate: &X509Certificate<'_>) -> Option<String> {
    let constraints = certificate.name_constraints().ok()??.value;
    let mut subtrees = constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees).flatten();
    let has_other =
        subtrees.any(|subtree| !matches!(subtree.base, GeneralName::DNSName(_) | GeneralName::IPAddress(_)));
    has_other.then(|| {
        "has name constraints on other names than DNS names and IP addresses, which are not supported"
            .to_owned()
    })
}

fn signature(signed: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> String {
    let algorithm = &signed.signature_algorithm;
    let detail = match dotted(&algorithm.algorithm).as_str() {
        "1.2.840.113549.1.1.10" => " (RSA-PSS needs SHA-2, and a salt as long as the hash)",
        _ if has_ecdsa_parameters(signed) => " (RFC 5758 forbids parameters in this algorithm identifier)",
        _ => "",
    };
    let algorithm = oid_name(&algorithm.algorithm);
    let key = PublicKeyType::of(issuer.public_key());
    format!("has an unsupported signature: {algorithm} by a CA whose key is {key}{detail}")
}

fn oid_name(oid: &Oid<'_>) -> String {
    oid2sn(oid, oid_registry()).map_or_else(|_| format!("{:.64}", dotted(oid)), str::to_owned)
}
