//! One handler for each operation. It converts between messages and domain types, and makes no decisions. Each
//! service has its own file.

mod administrators;
mod audit;
mod authorities;
mod backups;
mod certificates;
mod cluster;
mod credentials;
mod devices;
mod nodes;
mod passwords;
mod policies;
mod retained;
mod selector;
mod sessions;
mod settings;
mod tenants;
mod tokens;
mod topic_maps;
mod topics;
mod web;

use std::sync::{Arc, OnceLock};

use prost::bytes::Bytes;
use revoq_api::{Api, ApiFuture, AuthenticatedCaller, Operations, TenantField as _};
use revoq_credentials::query::PageToken;
use revoq_credentials::{Revision, State};
use revoq_proto::convert::values;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_replica::Error;

use crate::admin::{AdminOperations, PageRequest};

/// Implements [`Operations`]. Clones share their state.
#[derive(Clone)]
pub struct Handlers {
    pub operations: AdminOperations,
    /// The replicas' secret, from which the key of a backup is derived.
    pub secret: Option<Secret>,
    /// The address of this replica's console, once it is being served.
    pub console: Arc<OnceLock<String>>,
}

macro_rules! dispatch {
    ($($Service:ident { $(
        $kind:ident $Method:ident as $Action:ident($Request:ident) -> $Response:ident
            [$role:ident, $scope:ident $(($field:ident))? $(, $verb:ident $path:literal)?] $($dry_run:ident)?;
    )* })*) => { pastey::paste! {
        impl Operations for Handlers {
            $($(fn [<$Action:snake>](&self, caller: AuthenticatedCaller, request: v1::$Request)
                -> ApiFuture<'_, revoq_api::response_type!($kind $Response)>
            {
                $(
                    let mut request = request;
                    request.$field.default_to(caller.scope());
                )?
                Box::pin(async move { Handlers::[<$Action:snake>](self, &caller, request).await.map_err(Into::into) })
            })*)*

            fn with_idempotency_key(&self, caller: &AuthenticatedCaller, key: &str, request: &[u8]) -> Api {
                let operations = self.operations.with_idempotency_key(caller, key, request);
                Arc::new(Handlers { operations, ..self.clone() })
            }
        }
    } };
}

revoq_api::for_each_operation!(dispatch);

fn changed(revision: Revision) -> v1::ChangeResponse {
    v1::ChangeResponse { revision: revision.0, ..Default::default() }
}

/// Converts a chain of DER certificates to its wire format.
fn chain(certificates: Vec<Vec<u8>>) -> Vec<Bytes> {
    certificates.into_iter().map(Into::into).collect()
}

/// Encodes a generated private key. Empty if there is none.
fn private_key(key: Option<impl AsRef<[u8]>>) -> Bytes {
    key.map(|key| Bytes::copy_from_slice(key.as_ref())).unwrap_or_default()
}

fn page_request(page_size: u32, page_token: &str) -> Result<PageRequest, Error> {
    let token = if page_token.is_empty() { None } else { Some(page_token.parse()?) };
    Ok(PageRequest { rows: page_size, token })
}

/// Encodes the token of the next page. Empty on the last page.
fn next_page_token(next: Option<PageToken>) -> String {
    next.map(|token| token.to_string()).unwrap_or_default()
}

/// Parses a state filter. 0 matches every state.
fn optional_state(number: i32) -> Result<Option<State>, Error> {
    match number {
        0 => Ok(None),
        number => Ok(Some(values::state("state", number)?)),
    }
}

/// Encodes the source of an inherited denial and the resulting effective state.
fn denied_by(denial: Option<(String, State)>) -> (String, i32) {
    denial.map_or_else(Default::default, |(subject, state)| (subject, v1::State::from(state).into()))
}
