//! Topic maps, which map a common topic to a per-device topic.

use revoq_api::AdminAction;
use revoq_credentials::{TenantName, TopicMap};
use revoq_proto::convert::policies::{to_topic_map, topic_map};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::pipeline::{Executed, Plan};

impl AdminOperations {
    /// Sets a topic map. With `dry_run`, only counts the sessions that the change would end.
    pub(crate) async fn set_topic_map(
        &self,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let (tenant, map) = topic_map(&request.map.ok_or(ConvertError::missing("map"))?)?;
        let permit = self.permit_in(AdminAction::SetTopicMap, &tenant)?;
        self.change_topic_map(permit, tenant, map, true, request.dry_run).await
    }

    /// Deletes a topic map. `theirs` is the topic as clients name it.
    pub(crate) async fn delete_topic_map(
        &self,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let map = request.map.ok_or(ConvertError::missing("map"))?;
        let tenant = parse("map.tenant", &map.tenant)?;
        let theirs = map.theirs;
        let permit = self.permit_in(AdminAction::DeleteTopicMap, &tenant)?;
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
        let plan = Plan::of([Operation::SetTopicMap { tenant, map, set }]);
        let Executed { outcome, sessions, warnings, .. } = self.execute(permit, plan, dry_run).await?;
        Ok(v1::SetTopicMapResponse { revision: outcome.revision.0, sessions, warnings })
    }

    pub(crate) async fn list_topic_maps(
        &self,
        request: v1::ListTopicMapsRequest,
    ) -> Result<v1::ListTopicMapsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ListTopicMaps, &tenant).await?;
        let maps =
            query::topic_maps(&reader, &tenant)?.iter().map(|map| to_topic_map(&tenant, map)).collect();
        Ok(v1::ListTopicMapsResponse { maps, revision: reader.applied() })
    }
}
