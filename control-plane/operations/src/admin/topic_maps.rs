//! Topic maps, which map a common topic to a per-device topic.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Operation, Revision, TenantName, TopicMap, query};
use revoq_replica::Error;
use revoq_replica::brokers::sessions::{SessionCount, SessionFilter};

use super::{AdminOperations, RevisionedList, ensure_tenant_exists};
use crate::access::{AccessTarget, AuthorizationProof};

/// The result of changing a topic map.
pub(crate) struct TopicMapChangeResult {
    /// 0 for a dry run.
    pub(crate) revision: Revision,
    /// For a dry run, the offline sessions that would end.
    pub(crate) sessions: Vec<SessionCount>,
}

impl AdminOperations {
    /// Sets a topic map. With `dry_run`, only counts the sessions that the change would end.
    pub(crate) async fn set_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        map: TopicMap,
        dry_run: bool,
    ) -> Result<TopicMapChangeResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::SetTopicMap, AccessTarget::Tenant(&tenant))?;
        self.change_topic_map(permit, tenant, map, true, dry_run).await
    }

    /// Deletes a topic map. `theirs` is the topic as clients name it.
    pub(crate) async fn delete_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        theirs: &str,
        dry_run: bool,
    ) -> Result<TopicMapChangeResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::DeleteTopicMap, AccessTarget::Tenant(&tenant))?;
        let maps = query::topic_maps(&self.read(permit).await?, &tenant)?;
        let map = maps.into_iter().find(|map| map.theirs() == theirs);
        let map =
            map.ok_or_else(|| Error::NotFound { what: "topic map", value: format!("{tenant}/{theirs}") })?;
        self.change_topic_map(permit, tenant, map, false, dry_run).await
    }

    async fn change_topic_map(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: TenantName,
        map: TopicMap,
        set: bool,
        dry_run: bool,
    ) -> Result<TopicMapChangeResult, Error> {
        let filter = SessionFilter::TopicMap(tenant.clone(), map.clone());
        let operation = Operation::SetTopicMap { tenant, map, set };
        if !dry_run {
            let revision = self.change(permit, operation).await?.revision;
            return Ok(TopicMapChangeResult { revision, sessions: Vec::new() });
        }
        let outcome = self.dry_run_operation(&self.read(permit).await?, permit, operation)?.result?;
        let filters = if outcome.changed == 0 { Vec::new() } else { vec![(filter, true)] };
        let in_the_log = self.count_discarded(permit, &filters).await?;
        Ok(TopicMapChangeResult {
            revision: Revision(0),
            sessions: self.count_affected_sessions(filters, in_the_log).await?,
        })
    }

    pub(crate) async fn list_topic_maps(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<RevisionedList<TopicMap>, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::ListTopicMaps, AccessTarget::Tenant(tenant))?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, tenant)?;
        Ok(RevisionedList {
            items: query::topic_maps(&reader, tenant)?,
            revision: Revision(reader.applied()),
        })
    }
}
