//! Selects retained messages by their recorded publisher.

use std::fmt;

use revoq_credentials::{DeviceName, Fingerprint, SessionStorageMode, TenantName, x509};
use revoq_message_log::Publisher;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::query;

const NEEDS_MESSAGE_LOG: &str = "`sessions` is node, so retained messages are in the memory of \
    broker nodes, which cannot list them: on each node, subscribe with MQTT 5 to read their publishers, and \
    publish an empty retained message to delete one";

const UNKNOWN_ISSUER: &str = "the tenant has no such JWT issuer; the messages of a deleted issuer remain, so \
    select them by device or fingerprint";

pub(super) enum PublisherSelector {
    Device(DeviceName),
    /// In hexadecimal. The holder of a certificate can also connect with its [twin](x509::twin).
    Credential {
        fingerprint: String,
        twin: Option<String>,
    },
    Unrecorded,
}

impl PublisherSelector {
    /// Fails if the message log does not have the current retained messages.
    pub(super) fn resolve(
        state: &dyn Reader,
        tenant: &TenantName,
        wire: &v1::PublisherSelector,
    ) -> Result<PublisherSelector, Error> {
        if query::settings(state)?.sessions == SessionStorageMode::Node {
            return Err(Error::Precondition(NEEDS_MESSAGE_LOG.to_owned()));
        }
        let is_jwt = !wire.jwt_issuer.is_empty() || !wire.jti.is_empty();
        match (!wire.device.is_empty(), !wire.fingerprint.is_empty(), wire.unrecorded, is_jwt) {
            (true, false, false, false) => Ok(PublisherSelector::Device(parse("device", &wire.device)?)),
            (false, true, false, false) => {
                let fingerprint: Fingerprint = parse("fingerprint", &wire.fingerprint)?;
                let certificate = query::certificate_by_fingerprint(state, &fingerprint)?;
                let twin = certificate.and_then(|certificate| x509::twin(&certificate.der));
                let twin = twin.map(|twin| Fingerprint::of(&twin).to_string());
                Ok(PublisherSelector::Credential { fingerprint: fingerprint.to_string(), twin })
            }
            (false, false, true, false) => Ok(PublisherSelector::Unrecorded),
            (false, false, false, true) if !wire.jti.is_empty() => {
                let absent = || Error::invalid("jwt_issuer", &wire.jwt_issuer, UNKNOWN_ISSUER);
                let issuer = query::jwt::issuer(state, tenant, &parse("jwt_issuer", &wire.jwt_issuer)?)?;
                let fingerprint = issuer.ok_or_else(absent)?.id_fingerprint(&wire.jti).to_string();
                Ok(PublisherSelector::Credential { fingerprint, twin: None })
            }
            _ => {
                let remedy = "give exactly one of device, fingerprint, unrecorded, and jti with jwt_issuer";
                Err(Error::invalid("publisher", &wire.device, remedy))
            }
        }
    }

    pub(super) fn matches(&self, publisher: Option<&Publisher>) -> bool {
        match (self, publisher) {
            (PublisherSelector::Device(name), Some(of)) => of.device.as_deref() == Some(name.as_str()),
            (PublisherSelector::Credential { fingerprint, twin }, Some(of)) => {
                twin.iter().chain([fingerprint]).any(|wanted| of.credentials.contains(wanted))
            }
            (PublisherSelector::Unrecorded, _) => publisher.is_none(),
            (_, None) => false,
        }
    }
}

impl fmt::Display for PublisherSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PublisherSelector::Device(name) => write!(f, "from device {name}"),
            PublisherSelector::Credential { fingerprint, .. } => write!(f, "from credential {fingerprint}"),
            PublisherSelector::Unrecorded => f.write_str("without a recorded publisher"),
        }
    }
}
