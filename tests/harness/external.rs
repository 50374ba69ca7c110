//! An external authority, such as a factory's CA, whose devices are registered with the cluster.

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, SerialNumber,
};
use revoq_proto::pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::mqtt::LeafCertificate;

/// A certificate authority with its key.
pub struct ExternalAuthority {
    /// The authority's certificate, followed by those of its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    issuer: Issuer<'static, KeyPair>,
}

impl ExternalAuthority {
    /// Creates a root authority with the given common name.
    pub fn root(name: &str) -> Result<ExternalAuthority> {
        let (params, key) = authority(name)?;
        let chain = vec![params.self_signed(&key)?.der().clone()];
        Ok(ExternalAuthority { chain, issuer: Issuer::new(params, key) })
    }

    /// Creates an intermediate authority signed by this one.
    pub fn intermediate(&self, name: &str) -> Result<ExternalAuthority> {
        self.intermediate_with(name, |_| {})
    }

    /// Creates an intermediate authority whose parameters are adjusted by `change`.
    pub fn intermediate_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<ExternalAuthority> {
        let (mut params, key) = authority(name)?;
        change(&mut params);
        let mut chain = vec![params.signed_by(&key, &self.issuer)?.der().clone()];
        chain.extend(self.chain.iter().cloned());
        Ok(ExternalAuthority { chain, issuer: Issuer::new(params, key) })
    }

    /// Issues a device certificate and key with the given serial number.
    pub fn leaf(&self, name: &str, serial: u64) -> Result<LeafCertificate> {
        self.leaf_with(name, |params| params.serial_number = Some(SerialNumber::from(serial)))
    }

    /// Issues a device certificate and key, with parameters adjusted by `change`.
    pub fn leaf_with(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<LeafCertificate> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer)?;
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
        Ok(LeafCertificate { chain: vec![certificate.der().clone()], key })
    }

    /// The authority's own certificate in PEM format.
    pub fn pem(&self) -> String {
        pem::encode(pem::CERTIFICATE, &self.chain[0])
    }
}

fn authority(name: &str) -> Result<(CertificateParams, KeyPair)> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok((params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
}
