//! The totals of the console's lists. A list without a filter has a stored count, and others are counted in part.

use revoq_api::{DeviceCriteria, Total};
use revoq_credentials::ids::PageToken;
use revoq_credentials::{State, TenantName};
use revoq_proto::convert::values::optional_label;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, CertificateFilter, DeviceOrder, DeviceSearch, Page};

use crate::admin::pages;

const BATCH_SIZE: usize = 1_000;
/// The number of batches that one count reads.
const BATCHES_MAX: usize = 10;

pub(super) fn devices(
    reader: &dyn Reader,
    tenant: &TenantName,
    request: &v1::ListPresenceRequest,
    DeviceCriteria { text, among, .. }: &DeviceCriteria,
) -> Result<Total, Error> {
    let label = optional_label(request.label.as_ref())?;
    let state = pages::optional_state(request.state)?;
    if label.is_none() && state.is_none() && text.is_empty() && among.is_none() {
        return Ok(Total::Exactly(query::tenant_counts(reader, tenant)?.devices));
    }
    let search = DeviceSearch {
        text,
        label: label.as_ref(),
        state,
        among: among.as_deref(),
        order: DeviceOrder::Name,
    };
    Ok(count(|token| search.next_matches(reader, tenant, token))?)
}

pub(super) fn certificates(
    reader: &dyn Reader,
    tenant: &TenantName,
    state: Option<State>,
) -> Result<Total, ReadError> {
    if state.is_none() {
        return Ok(Total::Exactly(query::tenant_counts(reader, tenant)?.certificates));
    }
    let filter = CertificateFilter { state, ..Default::default() };
    count(|token| query::list_certificates(reader, tenant, &filter, BATCH_SIZE, token))
}

fn count<T>(read: impl Fn(Option<&PageToken>) -> Result<Page<T>, ReadError>) -> Result<Total, ReadError> {
    let mut count = 0;
    let mut token = None;
    for _ in 0..BATCHES_MAX {
        let batch = read(token.as_ref())?;
        count += batch.items.len() as u64;
        token = batch.next;
        if token.is_none() {
            return Ok(Total::Exactly(count));
        }
    }
    Ok(Total::AtLeast(count))
}
