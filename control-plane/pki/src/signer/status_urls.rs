//! The locations of an authority's CRL and OCSP responder, as its certificates state them.

use rcgen::{CertificateParams, CrlDistributionPoint, CustomExtension};
use revoq_credentials::Authority;
use x509_cert::der::Encode;
use x509_cert::der::asn1::Ia5String;
use x509_cert::der::oid::db::rfc5280::{ID_AD_OCSP, ID_PE_AUTHORITY_INFO_ACCESS};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{AccessDescription, AuthorityInfoAccessSyntax};

use super::asn1::encoding_error;
use crate::error::Error;

#[derive(Clone, Debug)]
pub(crate) struct StatusUrls {
    crl: String,
    ocsp: String,
}

impl StatusUrls {
    /// `base` is the URL of the revocation listener, without a trailing slash.
    pub(crate) fn new(base: &str, authority: &Authority) -> StatusUrls {
        let Authority { tenant, name, .. } = authority;
        StatusUrls {
            crl: format!("{base}/crl/{tenant}/{name}.crl"),
            ocsp: format!("{base}/ocsp/{tenant}/{name}"),
        }
    }

    /// Adds the CRL distribution point and the authority information access (RFC 5280 sections 4.2.1.13 and
    /// 4.2.2.1).
    pub(super) fn add_to(&self, params: &mut CertificateParams) -> Result<(), Error> {
        let responder =
            GeneralName::UniformResourceIdentifier(Ia5String::new(&self.ocsp).map_err(encoding_error)?);
        let access = AccessDescription { access_method: ID_AD_OCSP, access_location: responder };
        let content = AuthorityInfoAccessSyntax(vec![access]).to_der().map_err(encoding_error)?;
        let oid: Vec<u64> = ID_PE_AUTHORITY_INFO_ACCESS.arcs().map(u64::from).collect();
        params.custom_extensions.push(CustomExtension::from_oid_content(&oid, content));
        params.crl_distribution_points.push(CrlDistributionPoint { uris: vec![self.crl.clone()] });
        Ok(())
    }
}
