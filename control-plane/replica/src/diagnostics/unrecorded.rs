//! The finding that an authority's key was used outside the cluster.
//!
//! Unlike the findings of the census, it is part of the credential state, and lasts until the authority is revoked.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::TenantName;
use revoq_message_log::LogCommand;
use revoq_message_log::events::{EventBody, RaisedFinding, TenantEvent};
use revoq_proto::diagnostics::UNRECORDED_CERTIFICATE;
use revoq_proto::v1;
use revoq_rows::{ReadError, Reader};
use revoq_state::authorities::UnrecordedCertificate;
use revoq_state::{Operation, query};
use tokio::time::timeout;
use tracing::{debug, error};

use super::is_suppressed;
use crate::cluster::{ACTOR, Cluster};
use crate::counts::LimitKind;
use crate::error::Error;
use crate::message_log::MessageLogHost;

/// How long a device's registration waits for the event to be published.
const EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the certificates of one tenant, or of all, whose finding is not dismissed.
pub fn current(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Vec<UnrecordedCertificate>, ReadError> {
    let mut kept = Vec::new();
    for found in query::unrecorded_certificates(reader, tenant)? {
        let device = query::device(reader, &found.tenant, &found.device)?;
        if !device.is_some_and(|device| is_suppressed(UNRECORDED_CERTIFICATE, found.time.0, &device.labels)) {
            kept.push(found);
        }
    }
    Ok(kept)
}

/// Describes the evidence.
pub fn finding(found: &UnrecordedCertificate) -> v1::Finding {
    let UnrecordedCertificate { tenant, authority, device, fingerprint, time } = found;
    let client =
        v1::ClientName { tenant: tenant.to_string(), device: device.to_string(), client_id: String::new() };
    v1::Finding {
        client: Some(client),
        kind: UNRECORDED_CERTIFICATE.to_owned(),
        evidence: format!(
            "A client connected with the certificate {fingerprint}. The key of authority {authority} signed it, but this \
             cluster did not issue it."
        ),
        next_step: format!(
            "Assume that the key is stolen. Move the devices to a new authority, and \
             revoke authority {authority}. See \"After a leak\" in the manual."
        ),
        first_ms: time.0,
        last_ms: time.0,
        ..Default::default()
    }
}

/// Stores the evidence, and publishes it as an event. Safe to repeat.
#[boxed]
pub async fn raise(
    cluster: &Cluster,
    messages: &MessageLogHost,
    found: UnrecordedCertificate,
) -> Result<(), Error> {
    match cluster.propose(ACTOR, Operation::NoteUnrecorded(found.clone())).await {
        Ok(Ok(outcome)) if outcome.changed == 0 => return Ok(()),
        // During an upgrade, only the log, the counter and the event report it.
        Ok(_) | Err(Error::Precondition(_)) => {}
        Err(error) => return Err(error),
    }
    let UnrecordedCertificate { tenant, authority, device, fingerprint, time } = &found;
    error!(
        %tenant, %authority, %device, %fingerprint,
        "a client has a certificate that this cluster did not issue, so the authority's key may be stolen; see \
         `revoqctl device findings`"
    );
    cluster.state.counts.findings(UNRECORDED_CERTIFICATE, 1);
    if query::events_since(&cluster.state.stale_read()?, Some(tenant))?.is_some() {
        let body = EventBody::Finding(RaisedFinding {
            kind: UNRECORDED_CERTIFICATE.to_owned(),
            device: Some(device.to_string()),
            client_id: None,
            evidence: finding(&found).evidence,
        });
        let command =
            LogCommand::PublishFindings(vec![TenantEvent { tenant: tenant.to_string(), time: time.0, body }]);
        let published =
            timeout(EVENT_TIMEOUT, messages.propose(cluster.state.clock.stamp().0, &command)).await;
        if !matches!(published, Ok(Ok(()))) {
            debug!(?published, "the event of a finding was not published");
            cluster.state.counts.limit(LimitKind::FindingEvents, 1);
        }
    }
    Ok(())
}
