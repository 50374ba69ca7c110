//! Changes the labels of a device.

use std::fmt;

use axum::Json;
use revoq_api::view::CommittedChange;
use revoq_api::{AdminAction, Operations};
use revoq_proto::v1;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::TenantParameter;
use super::post::{IdempotentPost, Made};
use super::response::RestPathExtractor;
use super::texts::LabelText;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LabelChanges {
    /// The labels to add or replace.
    #[serde(default, deserialize_with = "entries")]
    #[schema(value_type = BTreeMap<String, LabelText>)]
    set: Vec<v1::Label>,
    /// The keys of the labels to remove.
    #[serde(default)]
    remove: Vec<String>,
}

/// Keeps every entry of a map, so that the operation can reject a key that occurs twice.
fn entries<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<v1::Label>, D::Error> {
    struct Entries;

    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<v1::Label>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map of labels")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<v1::Label>, A::Error> {
            let mut labels = Vec::new();
            while let Some((key, LabelText(value))) = map.next_entry()? {
                labels.push(v1::Label { key, value });
            }
            Ok(labels)
        }
    }

    deserializer.deserialize_map(Entries)
}

/// Set and remove labels of a device. Its other labels stay.
#[utoipa::path(post, path = AdminAction::SetLabels.path(), params(("name" = String, Path), TenantParameter), request_body = LabelChanges, responses((status = 200, body = Made<CommittedChange>)))]
pub(super) async fn set_labels(
    RestPathExtractor(name): RestPathExtractor<String>,
    TenantParameter { tenant }: TenantParameter,
    IdempotentPost(client, LabelChanges { set, remove }): IdempotentPost<LabelChanges>,
) -> JsonResult<Made<CommittedChange>> {
    client.change(Operations::set_labels, v1::SetLabelsRequest { tenant, name, set, remove }).await.map(Json)
}
