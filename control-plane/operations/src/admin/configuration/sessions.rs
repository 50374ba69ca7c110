//! Names the sessions that the rehearsed changes would cut.

use std::collections::BTreeSet;

use revoq_api::PolicyEffect;
use revoq_api::view::{plural, uncounted_nodes_warning};
use revoq_credentials::{DeviceName, Labels, TenantName, TopicMap};
use revoq_proto::v1;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use super::rehearsal::{DistinctSessions, Rehearsal};
use crate::access::AuthorizationProof;
use crate::admin::policies::versions::PolicyVersions;
use crate::admin::{AdminOperations, pages};

/// The number of cut sessions that `revoqctl apply` names. It counts the others.
const LISTED_MAX: u32 = 1_000; // limit: lists
/// The number of a tenant's sessions for which `revoqctl apply` evaluates changed policies.
const EVALUATED_MAX: u32 = 10_000; // limit: lists

impl AdminOperations {
    /// Returns a response with only the sessions and the warnings.
    pub(super) async fn list_cut_sessions(
        &self,
        permit: AuthorizationProof<'_>,
        rehearsal: Rehearsal,
    ) -> v1::ApplyConfigurationResponse {
        let (filters, mut sessions) = rehearsal.into_cuts();
        let mut unlisted = 0;
        let mut missing = BTreeSet::new();
        let mut warnings = Vec::new();
        for (filter, _) in filters.clone() {
            let listed = self.matching_sessions(filter, LISTED_MAX).await;
            unlisted += listed.total.saturating_sub(listed.sessions.len() as u64);
            listed.sessions.into_iter().for_each(|session| sessions.insert(session));
            missing.extend(listed.missing);
        }
        let discarding: Vec<_> = filters.into_iter().filter(|(_, discards)| *discards).collect();
        let counts = self.count_for_dry_run(permit, discarding, &mut warnings).await;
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
        v1::ApplyConfigurationResponse {
            sessions_total: distinct.len() as u64 + unlisted,
            sessions: pages::truncate_to_fit(distinct.into_values().take(LISTED_MAX as usize).collect()),
            warnings,
            ..Default::default()
        }
    }

    /// Notes the sessions that a tenant's rehearsed policies and labels do not allow to connect.
    pub(super) async fn find_locked_out(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
        versions: &PolicyVersions,
    ) -> Result<(), ReadError> {
        let listed = self.matching_sessions(SessionFilter::Tenant(tenant.clone()), EVALUATED_MAX).await;
        self.find_remapped(rehearsal, tenant).await?;
        let evaluated = listed.sessions.len() as u64;
        let mut changed = 0;
        for session in listed.sessions {
            let device: Option<DeviceName> = session.device.parse().ok();
            let old = labels_of(&*rehearsal.current, tenant, device.as_ref())?;
            let new = labels_of(rehearsal, tenant, device.as_ref())?;
            tokio::task::yield_now().await;
            match versions.effect(device.as_ref(), &old, &new) {
                Some(PolicyEffect::LockedOut) => rehearsal.locked_out.insert(session),
                Some(_) => changed += 1,
                None => {}
            }
        }
        if changed > 0 {
            rehearsal.warnings.push(format!(
                "the statements change for {} of tenant {tenant}; subscriptions that they do not allow are removed",
                plural(changed, "session")
            ));
        }
        if listed.total > evaluated {
            rehearsal.warnings.push(format!(
                "the policies were evaluated for only {evaluated} of the {} sessions of tenant {tenant}",
                listed.total
            ));
        }
        rehearsal.warnings.extend(uncounted_nodes_warning(&listed.missing));
        Ok(())
    }

    /// Notes the sessions that subscribe through a topic map, which uses a label of theirs that changes.
    async fn find_remapped(&self, rehearsal: &mut Rehearsal, tenant: &TenantName) -> Result<(), ReadError> {
        for map in query::topic_maps(rehearsal, tenant)?.into_iter().filter(TopicMap::needs_details) {
            let filter = SessionFilter::TopicMap(tenant.clone(), map.clone());
            for session in self.matching_sessions(filter, EVALUATED_MAX).await.sessions {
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
