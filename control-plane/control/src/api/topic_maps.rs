//! Topic maps, which map a common topic to a per-device topic.

use revoq_proto::convert::policies::{to_topic_map, topic_map};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::topic_maps_server::TopicMaps;
use tonic::{Request, Response, Status, async_trait};

use super::sessions::counts;
use super::{GrpcApi, respond, unpack_request};
use crate::operations::TopicMapChangeResult;

#[async_trait]
impl TopicMaps for GrpcApi {
    async fn set(
        &self,
        request: Request<v1::SetTopicMapRequest>,
    ) -> Result<Response<v1::SetTopicMapResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let (tenant, map) = topic_map(&request.map.ok_or(ConvertError::missing("map"))?)?;
            let changed = self.operations.set_topic_map(&caller, tenant, map, request.dry_run).await?;
            Ok(response(changed))
        })
        .await
    }

    async fn delete(
        &self,
        request: Request<v1::SetTopicMapRequest>,
    ) -> Result<Response<v1::SetTopicMapResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let map = request.map.ok_or(ConvertError::missing("map"))?;
            let tenant = parse("map.tenant", &map.tenant)?;
            let deleted = self.operations.delete_topic_map(&caller, tenant, &map.theirs, request.dry_run);
            Ok(response(deleted.await?))
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListTopicMapsRequest>,
    ) -> Result<Response<v1::ListTopicMapsResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let listed = self.operations.list_topic_maps(&caller, &tenant).await?;
            let maps = listed.items.iter().map(|map| to_topic_map(&tenant, map)).collect();
            Ok(v1::ListTopicMapsResponse { maps, revision: listed.revision.0 })
        })
        .await
    }
}

fn response(changed: TopicMapChangeResult) -> v1::SetTopicMapResponse {
    v1::SetTopicMapResponse { revision: changed.revision.0, sessions: counts(changed.sessions) }
}
