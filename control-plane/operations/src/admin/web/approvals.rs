//! Finds the devices that await approval.

use std::collections::BTreeSet;

use revoq_credentials::{DeviceName, State, TenantName};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, CertificateFilter};

const BATCH_SIZE: usize = 1_000;

/// Returns up to `limit` active devices with a certificate that awaits approval: of the tenant, or `among` these.
pub(super) fn pending_devices(
    reader: &dyn Reader,
    tenant: &TenantName,
    among: Option<Vec<DeviceName>>,
    limit: usize,
) -> Result<Vec<DeviceName>, ReadError> {
    let mut found = BTreeSet::new();
    for device in among.map_or_else(|| vec![None], |names| names.into_iter().map(Some).collect()) {
        let filter = CertificateFilter { device, state: Some(State::Suspended), ..Default::default() };
        let mut token = None;
        while found.len() < limit {
            let batch = query::list_certificates(reader, tenant, &filter, BATCH_SIZE, token.as_ref())?;
            for certificate in batch.items {
                if query::awaits_approval(reader, &certificate)?
                    && query::device(reader, tenant, &certificate.device)?
                        .is_some_and(|device| device.status.state == State::Active)
                {
                    found.insert(certificate.device);
                }
            }
            let Some(next) = batch.next else { break };
            token = Some(next);
        }
    }
    Ok(found.into_iter().take(limit).collect())
}
