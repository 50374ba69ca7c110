//! The responses to recent requests with an idempotency key, for operations whose response cannot be rebuilt from
//! the replicated state. Only the replica that ran a request has its response, and the others ask for it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use revoq_credentials::Fingerprint;
use revoq_proto::v1;
use revoq_proto::v1::peer_responses_client::PeerResponsesClient;
use revoq_proto::v1::peer_responses_server::PeerResponses;
use revoq_state::IdempotentRequest;
use tonic::{Request, Response, Status};

use crate::state::CredentialState;

/// The memory of each replica for responses that a retry with an idempotency key may need. The tenant
/// with the most loses its oldest.
const KEPT_RESPONSES_BYTES_MAX: usize = 32 * 1024 * 1024; // limit: lists
const SLOT_OVERHEAD_BYTES: usize = 256;

/// Holds the response to one request, and is locked while that request runs.
pub type ResponseSlot = Arc<tokio::sync::Mutex<Option<v1::KeptResponse>>>;

/// The responses of this replica.
#[derive(Default)]
pub struct KeptResponses(Mutex<Slots>);

#[derive(Default)]
struct Slots {
    by_key: HashMap<[u8; 32], (ResponseSlot, usize)>,
    by_tenant: HashMap<Option<Fingerprint>, TenantSlots>,
    bytes: usize,
}

#[derive(Default)]
struct TenantSlots {
    oldest_first: VecDeque<[u8; 32]>,
    bytes: usize,
}

impl KeptResponses {
    /// Returns the slot of a request, which is created if necessary.
    pub fn slot(&self, once: &IdempotentRequest) -> ResponseSlot {
        let mut slots = self.0.lock();
        if let Some((slot, _)) = slots.by_key.get(&once.key) {
            return Arc::clone(slot);
        }
        let slot = ResponseSlot::default();
        slots.by_key.insert(once.key, (Arc::clone(&slot), 0));
        slots.by_tenant.entry(once.tenant).or_default().oldest_first.push_back(once.key);
        slots.charge(once, SLOT_OVERHEAD_BYTES);
        slot
    }

    /// Counts the size of a response that was put in the slot of a request.
    pub fn charge(&self, once: &IdempotentRequest, bytes: usize) {
        self.0.lock().charge(once, bytes);
    }

    /// Returns the response to the request that stored `key` at `revision`, from whichever replica has it.
    #[boxed]
    pub async fn find_anywhere(
        &self,
        state: &CredentialState,
        key: [u8; 32],
        revision: u64,
    ) -> Option<v1::KeptResponse> {
        if let Some(response) = self.find_here(key, revision).await {
            return Some(response);
        }
        let raft = state.group.status();
        let mut responses = FuturesUnordered::new();
        for member in raft.members.iter().filter(|member| member.node != raft.node) {
            let Ok(channel) = state.peers.channel(&member.address) else { continue };
            let request = v1::FindKeptResponseRequest { key: key.to_vec().into(), revision };
            responses.push(async move { PeerResponsesClient::new(channel).find(request).await });
        }
        while let Some(response) = responses.next().await {
            if let Ok(response) = response {
                return Some(response.into_inner());
            }
        }
        state.counts.state_limit("kept_responses_bytes_max");
        None
    }

    async fn find_here(&self, key: [u8; 32], revision: u64) -> Option<v1::KeptResponse> {
        let slot = self.0.lock().by_key.get(&key).map(|(slot, _)| Arc::clone(slot))?;
        let response = slot.lock().await.clone();
        response.filter(|response| response.revision == revision)
    }
}

impl Slots {
    fn charge(&mut self, once: &IdempotentRequest, bytes: usize) {
        let Some((_, charged)) = self.by_key.get_mut(&once.key) else { return };
        *charged += bytes;
        self.by_tenant.entry(once.tenant).or_default().bytes += bytes;
        self.bytes += bytes;
        while self.bytes > KEPT_RESPONSES_BYTES_MAX
            && let Some(largest) = self.by_tenant.values_mut().max_by_key(|tenant| tenant.bytes)
            && let Some(oldest) = largest.oldest_first.pop_front()
        {
            let freed = self.by_key.remove(&oldest).map_or(0, |(_, bytes)| bytes);
            largest.bytes = largest.bytes.saturating_sub(freed);
            self.bytes -= freed;
            self.by_tenant.retain(|_, tenant| !tenant.oldest_first.is_empty());
        }
    }
}

#[tonic::async_trait]
impl PeerResponses for KeptResponses {
    async fn find(
        &self,
        request: Request<v1::FindKeptResponseRequest>,
    ) -> Result<Response<v1::KeptResponse>, Status> {
        let request = request.into_inner();
        let key = <[u8; 32]>::try_from(&request.key[..])
            .map_err(|_| Status::invalid_argument("a key has 32 bytes"))?;
        let response = self.find_here(key, request.revision).await;
        response.map(Response::new).ok_or_else(|| Status::not_found("this replica has no such response"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_tenant_with_the_most_responses_loses_its_oldest() {
        let kept = KeptResponses::default();
        for number in 0..5 {
            let response = v1::KeptResponse { revision: 7, response: None };
            let tenant = Some(Fingerprint::of(if number == 0 { b"calm" } else { b"busy" }));
            let once = IdempotentRequest { key: [number; 32], request: [0; 32], tenant };
            *kept.slot(&once).lock().await = Some(response);
            kept.charge(&once, KEPT_RESPONSES_BYTES_MAX / 4);
        }
        for number in 0..5 {
            assert_eq!(
                kept.find_here([number; 32], 7).await.is_some(),
                number == 0 || number >= 3,
                "{number}"
            );
        }
        assert_eq!(kept.find_here([4; 32], 8).await, None, "the key has expired and was used again");
    }
}
