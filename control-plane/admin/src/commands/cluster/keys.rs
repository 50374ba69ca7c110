//! `revoqctl cluster keys` and `revoqctl cluster rotate-key`.

use revoq_proto::v1;
use revoq_proto::v1::keys_client::KeysClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::output::{details, rows};
use crate::view::{ClusterKeys, CommittedChange};

pub(crate) async fn show(app: &mut CommandContext<'_>) -> Result<(), Error> {
    let keys = ClusterKeys::from(app.api()?.read(v1::ShowKeysRequest {}, rpc!(KeysClient::show)).await?);
    app.output.document_or_text(&keys, || {
        let external = (!keys.external_keys.is_empty()).then(|| format!("\n{}", rows(&keys.external_keys)));
        format!("{}\n{}{}", details(&keys), rows(&keys.replicas), external.unwrap_or_default())
    })
}

pub(super) async fn rotate(app: &mut CommandContext<'_>) -> Result<(), Error> {
    let response = app.api()?.change(v1::RotateKeyRequest {}, rpc!(KeysClient::rotate)).await?;
    app.warn(&response.warnings);
    let text = format!("rotated the key-encryption key; revision {}\n", response.revision);
    app.output.document_or_text(&CommittedChange::from(response), || text)
}
