//! Counts the offline sessions in the message log that a change would discard.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use revoq_credentials::{DeviceName, Fingerprint, Millis, RevokedSerial, TenantName, TopicMap};
use revoq_message_log::{Position, query as log};
use revoq_mqtt::{TopicFilter, TopicMaps};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::ReadError;
use revoq_state::query::{self, AdmissionEvaluator};
use tokio::time::timeout;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::policies::evaluation::{self, ClientIdentity};
use crate::admin::sessions::persistent::CredentialAndMessageState;

/// The node name under which this count is listed with those of the broker nodes.
const REPLICAS_NODE_NAME: &str = "replicas";

/// How long a dry run waits for the message log.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Sessions, identified by tenant and session number.
type SessionKeySet = BTreeSet<(String, Position)>;

impl AdminOperations {
    /// Counts the offline sessions that match the filters marked as discarding. `None` if there is nothing to
    /// count.
    pub(super) async fn count_discarded(
        &self,
        permit: AuthorizationProof<'_>,
        filters: &[(SessionFilter, bool)],
    ) -> Result<Option<v1::SessionCount>, Error> {
        let discarding = filters.iter().filter(|(_, discards)| *discards);
        let filters: Vec<_> = discarding.map(|(filter, _)| filter.clone()).collect();
        if filters.is_empty() || query::message_log_bootstrap_replica(&self.read(permit).await?)?.is_none() {
            return Ok(None);
        }
        let late = |_| Error::Unavailable("this replica is behind in the message log".to_owned());
        let states = timeout(LOG_TIMEOUT, self.read_messages(permit, "")).await.map_err(late)??;
        let now = self.now();
        run_blocking(move || states.count(&filters, now).map(Some)).await
    }
}

impl CredentialAndMessageState {
    fn count(&self, filters: &[SessionFilter], now: Millis) -> Result<v1::SessionCount, Error> {
        let mut sessions = SessionKeySet::new();
        for filter in filters {
            match filter {
                SessionFilter::TopicMap(tenant, map) => {
                    self.add_sessions_of_topic_map(tenant, map, now, &mut sessions)?;
                }
                SessionFilter::Credentials(fingerprints) => {
                    self.add_sessions_using(fingerprints, &mut sessions)?;
                }
                filter => self.add_sessions_using(&self.credentials_of(filter)?, &mut sessions)?,
            }
        }
        let mut count = v1::SessionCount { node_name: REPLICAS_NODE_NAME.to_owned(), ..Default::default() };
        for (tenant, session) in &sessions {
            count.away += 1;
            count.waiting += log::queued_count(&self.messages, tenant, *session)?;
        }
        Ok(count)
    }

    fn add_sessions_using(
        &self,
        fingerprints: &[Fingerprint],
        sessions: &mut SessionKeySet,
    ) -> Result<(), ReadError> {
        fingerprints.iter().try_for_each(|fingerprint| {
            let fingerprint = revoq_message_log::Fingerprint(fingerprint.0);
            log::offline_with_credential(&self.messages, &fingerprint, |tenant, number| {
                sessions.insert((tenant.to_owned(), number));
            })
        })
    }

    /// Returns the credentials of the sessions that end with the tenant, authority or serial number in
    /// `filter`.
    fn credentials_of(&self, filter: &SessionFilter) -> Result<Vec<Fingerprint>, ReadError> {
        let mut found = Vec::new();
        let mut failed = Ok(());
        let mut admissions = AdmissionEvaluator::new(&self.credentials)?;
        log::credentials(&self.messages, |fingerprint, tenant| {
            let fingerprint = Fingerprint(fingerprint.0);
            match filter_matches(&mut admissions, &fingerprint, tenant, filter) {
                Ok(true) if found.last() != Some(&fingerprint) => found.push(fingerprint),
                Ok(_) => {}
                Err(error) => failed = Err(error),
            }
            failed.is_ok()
        })?;
        failed.map(|()| found)
    }

    /// Adds the sessions that subscribe to a topic of the map, under its client-side or its mapped name.
    fn add_sessions_of_topic_map(
        &self,
        tenant: &TenantName,
        map: &TopicMap,
        now: Millis,
        sessions: &mut SessionKeySet,
    ) -> Result<(), ReadError> {
        let levels = map.theirs();
        log::offline_in_tenant(&self.messages, tenant.as_str(), |client, number| {
            let subscribed = log::subscription_infos(&self.messages, tenant.as_str(), number)?;
            let names = if subscribed.iter().any(|of| of.is_mapped) {
                self.client_topic_maps(tenant, client, now)
            } else {
                TopicMaps::default()
            };
            let is_below = |of: &log::SubscriptionInfo| {
                let filter = TopicFilter::try_from(Bytes::copy_from_slice(of.filter.as_bytes()));
                filter.is_ok_and(|filter| names.is_called_below(&filter, of.is_mapped, &levels))
            };
            if subscribed.iter().any(is_below) {
                sessions.insert((tenant.to_string(), number));
            }
            Ok(())
        })
    }

    /// Returns the topic maps of a client. They are empty if its device has been deleted.
    fn client_topic_maps(
        &self,
        tenant: &TenantName,
        client: &revoq_message_log::Client<'_>,
        now: Millis,
    ) -> TopicMaps {
        let device = client.device.parse::<DeviceName>().ok();
        let client_id = Some(client.id.to_owned());
        let client = ClientIdentity { tenant: tenant.clone(), device, client_id };
        evaluation::topic_maps(&self.credentials, &client, now).unwrap_or_default()
    }
}

/// Whether `filter` matches the sessions in `tenant` that used `credential`.
fn filter_matches(
    admissions: &mut AdmissionEvaluator<'_>,
    credential: &Fingerprint,
    tenant: &str,
    filter: &SessionFilter,
) -> Result<bool, ReadError> {
    let owner = match filter {
        SessionFilter::Tenant(name) => return Ok(name.as_str() == tenant),
        SessionFilter::Authority(of, _)
        | SessionFilter::Lineages(of, _)
        | SessionFilter::Serial(RevokedSerial { tenant: of, .. })
            if of.as_str() == tenant =>
        {
            admissions.session_owner(of, credential)?
        }
        _ => return Ok(false),
    };
    let view = admissions.view();
    Ok(!view.is_superseded(&owner)
        && match filter {
            SessionFilter::Authority(_, name) => view.is_below(&owner, name.as_str()),
            SessionFilter::Serial(serial) => view.is_below_serial(&owner, serial),
            SessionFilter::Lineages(_, ids) => {
                view.lineage_of(&owner).is_some_and(|id| ids.binary_search(&id).is_ok())
            }
            _ => false,
        })
}
