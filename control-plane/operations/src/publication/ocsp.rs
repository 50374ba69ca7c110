//! Answers OCSP requests.

use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::{Authority, Fingerprint, Millis};
use revoq_pki::signer::ocsp::OcspQuery;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::admission::publication::{PublishedStatus, StatusReader};
use revoq_state::query;

use super::{AuthorityId, StatusPublisher};

/// How long a signed response is reused while its statuses stay the same.
const REUSE_MS: u64 = 60_000;

/// Everything that the content of a response depends on.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct ResponseKey {
    authority: Fingerprint,
    request: Fingerprint,
    statuses: Vec<PublishedStatus>,
    /// The time, in units of [`REUSE_MS`].
    period: u64,
}

impl StatusPublisher {
    /// Returns the signed response to a request, both in DER.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a malformed request, and [`Error::NotFound`] if it concerns another issuer.
    pub async fn ocsp(self: &Arc<Self>, id: &AuthorityId, request: &[u8]) -> Result<Bytes, Error> {
        let query =
            OcspQuery::parse(request).ok_or_else(|| Error::invalid("OCSP request", "DER", "see RFC 6960"))?;
        let (reader, authority) = self.read(id).await?;
        if !query.is_for(&authority)? {
            return Err(Error::NotFound {
                what: "such issuer at authority".into(),
                value: authority.name.to_string(),
            });
        }
        let publisher = Arc::clone(self);
        let request = Fingerprint::of(request);
        run_blocking(move || publisher.respond(&reader, &authority, &query, request)).await
    }

    fn respond(
        &self,
        reader: &dyn Reader,
        authority: &Authority,
        query: &OcspQuery,
        request: Fingerprint,
    ) -> Result<Bytes, Error> {
        let now = self.cluster.state.clock.now();
        let issued = StatusReader::new(reader, authority, now)?;
        let statuses = query
            .serials()
            .map(|serial| serial.map_or(Ok(PublishedStatus::Unknown), |serial| issued.status(&serial)));
        let statuses = statuses.collect::<Result<_, _>>()?;
        let key =
            ResponseKey { authority: authority.fingerprint, request, statuses, period: now.0 / REUSE_MS };
        if let Some(response) = self.responses.lock().get(&key) {
            return Ok(response);
        }
        let responder = responder(reader, authority, now)?;
        let signer = &self.cluster.signer.sealed;
        let response =
            Bytes::from(signer.sign_ocsp(authority, responder.as_deref(), query, &key.statuses, now)?);
        if !query.has_nonce() {
            self.responses.lock().insert(key, response.clone(), response.len());
        }
        Ok(response)
    }
}

/// Returns the DER certificate of the delegated responder, if the authority has an external key.
fn responder(reader: &dyn Reader, authority: &Authority, now: Millis) -> Result<Option<Vec<u8>>, Error> {
    let Some(row) = query::external_key(reader, &authority.tenant, &authority.name)? else { return Ok(None) };
    match row.responder.filter(|responder| (responder.not_before..=responder.not_after).contains(&now)) {
        Some(responder) => Ok(Some(responder.der)),
        None => Err(Error::Unavailable("the signer has not renewed the OCSP responder".to_owned())),
    }
}
