//! The URLs at which a CA publishes its CRLs (RFC 5280 sections 4.2.1.13, 4.2.1.15 and 5.2.6).

use revoq_credentials::Fingerprint;
use revoq_credentials::limits::CERTIFICATE_BYTES_MAX;
use revoq_credentials::x509::name_id;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{
    CRLDistributionPoint, CRLDistributionPoints, DistributionPointName, GeneralName,
};
use x509_parser::prelude::FromDer as _;

use super::extensions::AUTHORITY_KEY_IDENTIFIER;

const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
pub(super) const FRESHEST_CRL: &[u8] = &[0x55, 29, 46];

/// The distribution points in a certificate. Certificates with equal values are covered by the same CRLs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DistributionPoints {
    /// The issuer's [`name_id`].
    pub issuer: Fingerprint,
    /// Distinguishes the keys of an issuer.
    key_identifier: Option<Fingerprint>,
    /// One HTTP URL for each point that has any. If no point does, one unsupported URL.
    pub urls: Vec<String>,
    /// Set only if there is a single point, so that it is clear which CRL the delta extends.
    pub delta_url: Option<String>,
}

impl DistributionPoints {
    /// Returns `None` if the DER certificate names no URL.
    pub fn of(certificate: &[u8]) -> Option<DistributionPoints> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let value = |oid: &[u8]| {
            let found = certificate.extensions().iter().find(|extension| extension.oid.as_bytes() == oid);
            found.map(|extension| extension.value)
        };
        let urls = urls(value(CRL_DISTRIBUTION_POINTS)?)?;
        Some(DistributionPoints {
            issuer: name_id(certificate.issuer().as_raw()),
            key_identifier: value(AUTHORITY_KEY_IDENTIFIER).map(Fingerprint::of),
            delta_url: value(FRESHEST_CRL).filter(|_| urls.len() == 1).and_then(delta_url),
            urls,
        })
    }
}

/// Whether the scheme of a URL is `http` or `https`.
pub fn is_http(url: &str) -> bool {
    url.split_once(':').is_some_and(|(scheme, _)| matches!(&*scheme.to_ascii_lowercase(), "http" | "https"))
}

/// Returns the best URL in the value of a freshestCRL extension.
pub(super) fn delta_url(der: &[u8]) -> Option<String> {
    // The parser allocates for every name.
    (der.len() <= CERTIFICATE_BYTES_MAX).then(|| urls(der)?.into_iter().next())?
}

fn urls(der: &[u8]) -> Option<Vec<String>> {
    let (_, points) = CRLDistributionPoints::from_der(der).ok()?;
    let (http, other): (Vec<_>, Vec<_>) = points.iter().filter_map(best_url).partition(|url| is_http(url));
    Some(if http.is_empty() { vec![other.into_iter().next()?] } else { http })
}

/// The names of one point all refer to the same CRL.
fn best_url(point: &CRLDistributionPoint<'_>) -> Option<String> {
    let Some(DistributionPointName::FullName(names)) = &point.distribution_point else { return None };
    let urls =
        names.iter().filter_map(|name| if let GeneralName::URI(url) = name { Some(*url) } else { None });
    urls.min_by_key(|url| !is_http(url)).map(str::to_owned)
}
