//! A client's TLS identity and trust anchor.
use std::fmt;
use std::time::Duration;

use revoq_credentials::pem;
use tonic::transport::{Certificate, ClientTlsConfig, Identity as TlsIdentity};

use crate::{Error, SERVER_NAME};

/// A certificate issued by the cluster authority, with its private key. All fields are PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate chain, leaf first.
    pub certificates_pem: String,
    /// The private key in PKCS#8.
    pub key_pem: String,
    /// The cluster authority's certificate, which is used to verify the server.
    pub authority_pem: String,
}

impl Identity {
    /// Returns the certificate that issued the leaf, in DER.
    #[must_use]
    pub fn issuer(&self) -> Option<Vec<u8>> {
        pem::decode_all("certificate", pem::CERTIFICATE, &self.certificates_pem).ok()?.into_iter().nth(1)
    }

    /// Adds the [issuer](Identity::issuer) to the trust anchors. Replicas can then be verified after the
    /// authority has expired, or was renewed without this client's knowledge.
    #[must_use]
    pub fn trusting_issuer(mut self) -> Identity {
        if let Some(issuer) = self.issuer() {
            self.authority_pem =
                format!("{}\n{}", self.authority_pem, pem::encode(pem::CERTIFICATE, &issuer));
        }
        self
    }
}

impl fmt::Debug for Identity {
    // Keep the key out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(..)")
    }
}

/// The TLS configuration of a channel. The server is always verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tls {
    /// Mutual TLS, as a node or an administrator.
    Mutual(Identity),
    /// No client certificate, for joining and for fetching root certificates.
    Anonymous {
        /// The cluster authority's certificate in PEM.
        authority_pem: String,
    },
    /// No client certificate. The replica is verified with a [shared secret](crate::secret).
    Shared {
        /// A PEM certificate for the key that is derived from the secret.
        certificate_pem: String,
        /// The server name that selects this certificate on the replica.
        name: &'static str,
    },
}

impl Tls {
    /// Creates an anonymous configuration that trusts the authority from a join token.
    #[must_use]
    pub fn anonymous(authority_der: &[u8]) -> Tls {
        Tls::Anonymous { authority_pem: pem::encode(pem::CERTIFICATE, authority_der) }
    }

    pub(super) fn config(&self, handshake_timeout: Duration) -> Result<ClientTlsConfig, Error> {
        let (authority, client, name) = match self {
            Tls::Mutual(identity) => (&identity.authority_pem, Some(identity), SERVER_NAME),
            Tls::Anonymous { authority_pem } => (authority_pem, None, SERVER_NAME),
            Tls::Shared { certificate_pem, name } => (certificate_pem, None, *name),
        };
        // Re-encode the PEM: tonic skips blocks that it cannot parse, and every handshake would then fail
        // without explanation.
        let certificates = |what, text| {
            Ok::<_, Error>(pem::encode_certificates(&pem::decode_all(what, pem::CERTIFICATE, text)?))
        };
        let mut config = ClientTlsConfig::new()
            .domain_name(name)
            .timeout(handshake_timeout)
            .ca_certificate(Certificate::from_pem(certificates("cluster authority", authority)?));
        if let Some(identity) = client {
            let chain = certificates("client certificate", &identity.certificates_pem)?;
            let key = pem::private_key("client key", &identity.key_pem)?;
            config = config.identity(TlsIdentity::from_pem(chain, pem::encode(&key.label, &key.der)));
        }
        Ok(config)
    }
}

impl From<Identity> for Tls {
    fn from(identity: Identity) -> Tls {
        Tls::Mutual(identity)
    }
}
