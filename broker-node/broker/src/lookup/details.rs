//! Client details that policies can refer to: the device's labels, and fields of its credentials.

use std::sync::Arc;

use revoq_credentials::{Fingerprint, LabelChange, Labels, Principal};
use revoq_overload::Share;
use revoq_proto::convert::labels;
use revoq_proto::v1;

use super::label_changes::LabelRevision;
use super::{CACHE_TTL_MS, CredentialLookupClient, Found, LookupError, Query};

/// How often a lookup is tried while its labels are outdated on arrival.
const ATTEMPTS_MAX: usize = 3;

/// The details of a client, as reported by the control plane.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientDetails {
    /// The device's labels.
    pub(crate) labels: Labels,
    /// When `labels` were read.
    pub(crate) revision: LabelRevision,
    /// The username that belongs to the password.
    pub(crate) username: Option<String>,
    /// The certificate's common name.
    pub(crate) common_name: Option<String>,
    /// The first URI in the certificate.
    pub(crate) uri: Option<String>,
}

impl ClientDetails {
    /// Whether the control plane knows nothing about the credential.
    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.username.is_none() && self.common_name.is_none() && self.uri.is_none()
    }

    /// Fills in missing fields from another credential of the same device.
    fn merge(&self, other: &ClientDetails) -> ClientDetails {
        let either = |one: &Option<String>, other: &Option<String>| one.clone().or_else(|| other.clone());
        ClientDetails {
            labels: self.labels.clone(),
            revision: self.revision.clone(),
            username: either(&self.username, &other.username),
            common_name: either(&self.common_name, &other.common_name),
            uri: either(&self.uri, &other.uri),
        }
    }
}

impl CredentialLookupClient {
    /// Marks earlier lookups of the device's labels as outdated, both cached ones and those of sessions.
    pub(crate) fn record_label_change(&self, change: &LabelChange) {
        self.label_changes.record(change);
    }

    /// Returns the merged details of all credentials that a client presented. `now` is boot time.
    pub(crate) async fn find_details(
        &self,
        principal: &Principal,
        now: u64,
    ) -> Result<Arc<ClientDetails>, LookupError> {
        let mut all: Option<Arc<ClientDetails>> = None;
        for fingerprint in principal.presented_fingerprints() {
            let mut found = self.details_of(principal, fingerprint, now).await?;
            // The control plane only knows the certificate in the encoding in which it was issued.
            if let Some(twin) = principal.twin().filter(|_| found.is_empty()) {
                found = self.details_of(principal, twin, now).await?;
            }
            all = Some(all.map_or_else(|| found.clone(), |all| Arc::new(all.merge(&found))));
        }
        Ok(all.unwrap_or_default())
    }

    async fn details_of(
        &self,
        principal: &Principal,
        fingerprint: Fingerprint,
        now: u64,
    ) -> Result<Arc<ClientDetails>, LookupError> {
        if let Some(found) = self.details.find(&fingerprint, now).filter(|found| found.revision.is_current())
        {
            return Ok(found);
        }
        // The labels may change during the lookup, and a replica without a quorum responds from its own state.
        for _ in 0..ATTEMPTS_MAX {
            let generation = self.details.generation(&fingerprint);
            let found = Arc::new(self.fetch_details(principal, fingerprint).await?);
            if found.revision.is_current() {
                let share = Share::of(&principal.tenant);
                self.details.insert(
                    fingerprint,
                    share,
                    found.clone(),
                    now.saturating_add(CACHE_TTL_MS),
                    generation,
                );
                return Ok(found);
            }
        }
        Err(LookupError::Unavailable)
    }

    async fn fetch_details(
        &self,
        principal: &Principal,
        fingerprint: Fingerprint,
    ) -> Result<ClientDetails, LookupError> {
        let request = v1::LookUpDetailsRequest { fingerprint: fingerprint.0.to_vec().into() };
        let dated = |found| {
            let Found::Details(response) = found else { return None };
            let read_at = |device| self.label_changes.read_at(&principal.tenant, device, response.revision);
            let revision = principal.device.as_ref().map_or_default(read_at);
            Some(ClientDetails { revision, ..decode(response)? })
        };
        self.read(&principal.tenant, Query::Details(request), dated).await
    }
}

/// Returns `None` if the response is malformed.
fn decode(response: v1::LookUpDetailsResponse) -> Option<ClientDetails> {
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    Some(ClientDetails {
        labels: labels("labels", &response.labels).ok()?,
        revision: LabelRevision::default(),
        username: text(response.username),
        common_name: text(response.common_name),
        uri: text(response.uri),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_decoded_and_merged() {
        let label = v1::Label { key: "site".into(), value: "north".into() };
        let response = v1::LookUpDetailsResponse { labels: vec![label], ..Default::default() };
        let of_password = decode(v1::LookUpDetailsResponse { username: "u".into(), ..response.clone() });
        let of_certificate = decode(v1::LookUpDetailsResponse { common_name: "cn".into(), ..response });
        let all = of_password.expect("a valid response").merge(&of_certificate.expect("a valid response"));
        let username = Some("u".to_owned());
        let common_name = Some("cn".to_owned());
        assert_eq!(
            (all.labels.len(), all.username, all.common_name, all.uri),
            (1, username, common_name, None)
        );
        let broken = vec![v1::Label { key: "no key".into(), value: String::new() }];
        assert!(decode(v1::LookUpDetailsResponse { labels: broken, ..Default::default() }).is_none());
    }
}
