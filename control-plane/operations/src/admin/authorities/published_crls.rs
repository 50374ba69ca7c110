//! The CRLs of issuing authorities, and the URL at which they are published.

use std::sync::Arc;

use revoq_api::AdminAction;
use revoq_credentials::settings::table::REVOCATION_URL;
use revoq_integrations::outbound::parse_url;
use revoq_proto::convert::parse;
use revoq_proto::{GRPC_MESSAGE_MAX, v1};
use revoq_replica::Error;

use crate::admin::AdminOperations;
use crate::publication::{SignedCrl, StatusPublisher};

/// Leaves room for the other fields of the response.
const CRL_RESPONSE_BYTES_MAX: usize = GRPC_MESSAGE_MAX - 1_024;

impl AdminOperations {
    /// Returns the publisher, for the listener that serves anonymous clients.
    pub fn publisher(&self) -> Arc<StatusPublisher> {
        Arc::clone(&self.publisher)
    }

    pub(crate) async fn show_published_crl(
        &self,
        request: v1::AuthorityName,
    ) -> Result<v1::PublishedCrl, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        self.read_in(AdminAction::ShowPublishedCrl, &tenant).await?;
        let SignedCrl { der, edition, entries, .. } = self.publisher.crl((tenant, name)).await?;
        if der.len() > CRL_RESPONSE_BYTES_MAX {
            let name = "crl_response_bytes_max";
            let limit = CRL_RESPONSE_BYTES_MAX as u64;
            self.state.counts.state_limit(name);
            return Err(Error::Limit { name, limit, remedy: "download this CRL from `revocation_listen`" });
        }
        Ok(v1::PublishedCrl {
            crl: der,
            number: edition.number,
            this_update_ms: edition.this_update.0,
            next_update_ms: edition.next_update().0,
            entries: entries as u64,
        })
    }
}

/// Validates a value of `revocation_url`, and returns it in ASCII without a trailing slash.
pub(crate) fn base_url(value: &str) -> Result<String, String> {
    if value == REVOCATION_URL.default {
        return Ok(value.to_owned());
    }
    // Relying parties do not use TLS for this, because its certificate would need a revocation check too.
    match parse_url(value) {
        Ok(url) if url.scheme() == "http" && url.query().is_none() && url.fragment().is_none() => {
            Ok(url.as_str().trim_end_matches('/').to_owned())
        }
        _ => Err("use http://HOST[:PORT][/PATH] without credentials or a query, or none".to_owned()),
    }
}
