//! Topic maps, which map a common topic to a per-device topic.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::policies::{to_topic_map, topic_map};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use super::sessions::counts;
use crate::admin::TopicMapChangeResult;

impl Handlers {
    pub(super) async fn set_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let (tenant, map) = topic_map(&request.map.ok_or(ConvertError::missing("map"))?)?;
        let changed = self.operations.set_topic_map(caller, tenant, map, request.dry_run).await?;
        Ok(response(changed))
    }

    pub(super) async fn delete_topic_map(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetTopicMapRequest,
    ) -> Result<v1::SetTopicMapResponse, Error> {
        let map = request.map.ok_or(ConvertError::missing("map"))?;
        let tenant = parse("map.tenant", &map.tenant)?;
        let deleted = self.operations.delete_topic_map(caller, tenant, &map.theirs, request.dry_run);
        Ok(response(deleted.await?))
    }

    pub(super) async fn list_topic_maps(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListTopicMapsRequest,
    ) -> Result<v1::ListTopicMapsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let listed = self.operations.list_topic_maps(caller, &tenant).await?;
        let maps = listed.items.iter().map(|map| to_topic_map(&tenant, map)).collect();
        Ok(v1::ListTopicMapsResponse { maps, revision: listed.revision.0 })
    }
}

fn response(changed: TopicMapChangeResult) -> v1::SetTopicMapResponse {
    v1::SetTopicMapResponse { revision: changed.revision.0, sessions: counts(changed.sessions) }
}
