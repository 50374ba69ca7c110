//! Topic maps, which map a common topic to a per-device topic.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{TenantName, TopicMap};
use revoq_proto::convert::policies::{to_topic_map, topic_map};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Sets a topic map. With `dry_run`, only counts the sessions that the change would end.
    pub(crate) async fn set_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let (tenant, map) = topic_map(&request.map.ok_or(ConvertError::missing("map"))?)?;
        let permit = self.access.permit_in(caller, AdminAction::SetTopicMap, &tenant)?;
        self.change_topic_map(permit, tenant, map, true, request.dry_run).await
    }

    /// Deletes a topic map. `theirs` is the topic as clients name it.
    pub(crate) async fn delete_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let map = request.map.ok_or(ConvertError::missing("map"))?;
        let tenant = parse("map.tenant", &map.tenant)?;
        let theirs = map.theirs;
        let permit = self.access.permit_in(caller, AdminAction::DeleteTopicMap, &tenant)?;
        let maps = query::topic_maps(&self.read(permit).await?, &tenant)?;
        let map = maps.into_iter().find(|map| map.theirs() == theirs);
        let map = map.ok_or_else(|| Error::NotFound {
            what: "topic map".into(),
            value: format!("{tenant}/{theirs}"),
        })?;
        self.change_topic_map(permit, tenant, map, false, request.dry_run).await
    }

    async fn change_topic_map(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: TenantName,
        map: TopicMap,
        set: bool,
        dry_run: bool,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let filter = SessionFilter::TopicMap(tenant.clone(), map.clone());
        let operation = Operation::SetTopicMap { tenant, map, set };
        if !dry_run {
            let revision = self.change(permit, operation).await?.revision.0;
            return Ok(v1::SetTopicMapResponse { revision, sessions: Vec::new() });
        }
        let outcome = self.dry_run_operation(&self.read(permit).await?, permit, operation)?.result?;
        let filters = if outcome.changed == 0 { Vec::new() } else { vec![(filter, true)] };
        let in_the_log = self.count_discarded(permit, &filters).await?;
        let counted = self.count_affected_sessions(filters, in_the_log).await;
        let missing =
            counted.missing.into_iter().map(|node_name| v1::SessionCount { node_name, ..Default::default() });
        Ok(v1::SetTopicMapResponse {
            revision: 0,
            sessions: counted.items.into_iter().chain(missing).collect(),
        })
    }

    pub(crate) async fn list_topic_maps(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListTopicMapsRequest,
    ) -> Result<v1::ListTopicMapsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(caller, AdminAction::ListTopicMaps, &tenant).await?;
        let maps =
            query::topic_maps(&reader, &tenant)?.iter().map(|map| to_topic_map(&tenant, map)).collect();
        Ok(v1::ListTopicMapsResponse { maps, revision: reader.applied() })
    }
}
