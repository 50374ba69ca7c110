//! Reads a filtered list of devices. The API returns short pages if few devices match, so this joins them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use revoq_api::{ApiError, DeviceCriteria, Total};
use revoq_proto::v1;

use super::signed_in::ConsoleSession;

pub(super) const ROWS: u32 = 100;
/// The number of devices to examine after a page without matches.
const SPARSE_PAGE_SIZE: u32 = 1_000;
/// How long a request keeps searching to fill its page. The last step must still end within a second.
const SEARCH_TIME: Duration = Duration::from_millis(400);

pub(super) struct DeviceSearch {
    pub(super) request: v1::ListPresenceRequest,
    pub(super) criteria: DeviceCriteria,
    /// Whether `criteria.among` has every name that it should.
    pub(super) is_complete: bool,
}

impl DeviceSearch {
    pub(super) async fn page(&self, browser: &ConsoleSession) -> Result<v1::ListPresenceResponse, ApiError> {
        let started = Instant::now();
        let mut request = self.request.clone();
        let mut found = v1::ListPresenceResponse::default();
        loop {
            let page =
                browser.api().search_devices(&browser.caller(), request.clone(), &self.criteria).await?;
            request.page_size = if page.devices.is_empty() { SPARSE_PAGE_SIZE } else { ROWS };
            request.page_token = page.next_page_token;
            found.devices.extend(page.devices);
            found.missing.extend(page.missing);
            found.is_log_missing |= page.is_log_missing;
            if request.page_token.is_empty()
                || found.devices.len() >= ROWS as usize
                || started.elapsed() > SEARCH_TIME
            {
                found.missing.sort();
                found.missing.dedup();
                found.next_page_token = request.page_token;
                return Ok(found);
            }
        }
    }

    /// Counts all pages, given the number of devices `shown` on one, and whether that is the only one.
    pub(super) async fn total(
        &self,
        browser: &ConsoleSession,
        shown: usize,
        is_whole: bool,
    ) -> Result<Total, ApiError> {
        let shown = shown as u64;
        // Only the broker nodes know a device's presence.
        let is_countable = self.request.presence.is_empty() && self.request.offline_ms == 0;
        let total = match (is_whole, is_countable) {
            (true, _) => Total::Exactly(shown),
            (_, true) => {
                browser.api().count_devices(&browser.caller(), &self.request, &self.criteria).await?
            }
            _ => Total::AtLeast(shown),
        };
        Ok(match total {
            Total::Exactly(_) if self.is_complete => total,
            Total::Exactly(count) | Total::AtLeast(count) => Total::AtLeast(count.max(shown)),
        })
    }

    /// Returns the names on all pages. Stops once there are more than `limit`.
    pub(super) async fn names(
        &self,
        browser: &ConsoleSession,
        limit: usize,
    ) -> Result<BTreeSet<String>, ApiError> {
        let mut request = v1::ListPresenceRequest { page_size: SPARSE_PAGE_SIZE, ..self.request.clone() };
        let mut names = BTreeSet::new();
        loop {
            let page =
                browser.api().search_devices(&browser.caller(), request.clone(), &self.criteria).await?;
            names.extend(page.devices.into_iter().filter_map(|one| Some(one.device?.name)));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() || names.len() > limit {
                return Ok(names);
            }
        }
    }
}
