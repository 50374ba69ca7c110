//! Names the sessions that the rehearsed changes would cut.

use std::collections::BTreeSet;

use revoq_api::view::{plural, uncounted_nodes_warning};
use revoq_credentials::{DeviceName, Labels, TenantName, TopicMap};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use super::rehearsal::{DistinctSessions, Rehearsal};
use crate::access::AuthorizationProof;
use crate::admin::pipeline::LISTED_MAX;
use crate::admin::policies::versions::PolicyVersions;
use crate::admin::{AdminOperations, pages};

/// The number of sessions that are listed for each topic map that uses labels.
const REMAPPED_LISTED: u32 = 10_000;

impl AdminOperations {
    /// Returns a response with only the sessions and the warnings.
    pub(super) async fn list_cut_sessions(
        &self,
        permit: AuthorizationProof<'_>,
        rehearsal: Rehearsal,
    ) -> Result<v1::ApplyConfigurationResponse, Error> {
        let mut warnings = self.evictions(permit, &rehearsal).await?;
        let (cuts, mut sessions) = rehearsal.into_cuts();
        let mut unlisted = 0;
        let mut missing = BTreeSet::new();
        for (filter, _) in cuts.clone().into_filters() {
            let listed = self.matching_sessions(filter, LISTED_MAX.try_into().expect("a thousand")).await;
            unlisted += listed.total.saturating_sub(listed.sessions.len() as u64);
            listed.sessions.into_iter().for_each(|session| sessions.insert(session));
            missing.extend(listed.missing);
        }
        let counts = self.count_for_dry_run(permit, cuts, &mut warnings).await;
        let (away, waiting) =
            counts.iter().fold((0, 0), |(away, waiting), of| (away + of.away, waiting + of.waiting));
        if away > 0 {
            let sessions = plural(away, "offline session");
            let messages = plural(waiting, "queued message");
            warnings.push(format!("this discards {sessions} with {messages}"));
        }
        warnings.extend(uncounted_nodes_warning(&Vec::from_iter(missing)));
        warnings.dedup();
        let DistinctSessions(distinct) = sessions;
        Ok(v1::ApplyConfigurationResponse {
            sessions_total: distinct.len() as u64 + unlisted,
            sessions: pages::truncate_to_fit(distinct.into_values().take(LISTED_MAX).collect()),
            warnings,
            ..Default::default()
        })
    }

    /// Notes the sessions that a tenant's rehearsed policies and labels do not allow to connect.
    pub(super) async fn find_locked_out(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
        versions: &PolicyVersions,
    ) -> Result<(), Error> {
        self.find_remapped(rehearsal, tenant).await?;
        let lost = self.lost_rights(rehearsal, tenant, versions).await?;
        lost.sessions.into_iter().for_each(|session| rehearsal.locked_out.insert(session));
        rehearsal.warnings.extend(lost.warnings);
        Ok(())
    }

    /// Notes the sessions that subscribe through a topic map, which uses a label of theirs that changes.
    async fn find_remapped(&self, rehearsal: &mut Rehearsal, tenant: &TenantName) -> Result<(), ReadError> {
        for map in query::topic_maps(rehearsal, tenant)?.into_iter().filter(TopicMap::needs_details) {
            let filter = SessionFilter::TopicMap(tenant.clone(), map.clone());
            for session in self.matching_sessions(filter, REMAPPED_LISTED).await.sessions {
                let device: Option<DeviceName> = session.device.parse().ok();
                let old = labels_of(&*rehearsal.current, tenant, device.as_ref())?;
                let new = labels_of(rehearsal, tenant, device.as_ref())?;
                tokio::task::coop::consume_budget().await;
                if old.keys().chain(new.keys()).any(|key| old.get(key) != new.get(key) && map.uses_label(key))
                {
                    rehearsal.locked_out.insert(session);
                }
            }
        }
        Ok(())
    }
}

fn labels_of(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: Option<&DeviceName>,
) -> Result<Labels, ReadError> {
    let stored = device.map(|name| query::device(reader, tenant, name)).transpose()?.flatten();
    Ok(stored.map_or_default(|device| device.labels))
}
