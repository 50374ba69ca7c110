//! Clients that receive CONNACK first, and are then identified by the topic of their first PUBLISH or
//! SUBSCRIBE.

use bytes::Bytes;
use revoq_mqtt::{ClientId, Packet, decode};

use super::SessionCore;
use super::connect::AdmissionCandidate;
use super::connected::ConnectedState;
use super::end::{disconnect, disconnect_for_cause};
use crate::{AdmissionDecision, CloseCause, Error, MonotonicMillis, SessionOutput};

/// A client that has received CONNACK, but has no session, will or subscriptions yet.
#[derive(Debug)]
pub(super) struct UnidentifiedClient {
    candidate: AdmissionCandidate,
    deadline: MonotonicMillis,
    /// The packet that identified the client. It is processed once the client is accepted.
    first: Option<Bytes>,
}

impl UnidentifiedClient {
    /// Sends CONNACK, and assigns `client_id` if the client sent none.
    pub(super) fn begin(
        core: &mut SessionCore,
        mut candidate: AdmissionCandidate,
        client_id: Option<ClientId>,
    ) -> Result<UnidentifiedClient, CloseCause> {
        candidate.send_early_connack(core, client_id).map_err(CloseCause::Failed)?;
        let deadline = core.now + core.config.connect_timeout_ms;
        Ok(UnidentifiedClient { candidate, deadline, first: None })
    }

    pub(super) fn candidate(&self) -> &AdmissionCandidate {
        &self.candidate
    }

    /// Whether the client's next packet can be processed now. After the identifying packet, reading pauses
    /// until the driver decides.
    pub(super) fn wants_bytes(&self) -> bool {
        self.first.is_none()
    }

    /// The deadline for the identifying packet, or `None` once it has arrived.
    pub(super) fn deadline(&self) -> Option<MonotonicMillis> {
        self.first.is_none().then_some(self.deadline)
    }

    pub(super) fn handle_frame(&mut self, core: &mut SessionCore, frame: Bytes) -> Result<(), CloseCause> {
        let packet = decode(frame.clone(), self.candidate.version());
        let topic = match packet.map_err(|error| CloseCause::Failed(error.into()))? {
            Packet::PingReq => {
                return core.outbound.write_response(&Packet::PingResp).map_err(CloseCause::Failed);
            }
            Packet::Disconnect(disconnect) => return Err(CloseCause::Disconnected(disconnect.reason)),
            Packet::Publish(publish) => publish.topic.as_str().to_owned(),
            Packet::Subscribe(subscribe) => {
                let first = subscribe.subscriptions.first();
                first.map_or_default(|subscription| subscription.filter.as_str().to_owned())
            }
            packet => return Err(CloseCause::Failed(Error::Unexpected(packet.packet_type()))),
        };
        self.first = Some(frame);
        core.outputs.push_back(SessionOutput::FirstTopic(topic));
        Ok(())
    }

    /// Applies the driver's decision, and returns the first packet of an accepted client. No session is
    /// resumed, because CONNACK reported that none is present.
    pub(super) fn admit(
        self,
        core: &mut SessionCore,
        admission: AdmissionDecision,
    ) -> Result<(ConnectedState, Bytes), CloseCause> {
        match (admission, self.first) {
            (AdmissionDecision::Accept(_), Some(first)) => {
                Ok((self.candidate.connected(core, None, None, None), first))
            }
            (AdmissionDecision::Refuse { reason, text }, _) => {
                if self.candidate.version().is_v5() {
                    disconnect(core, reason, text, self.candidate.problem_information);
                }
                Err(CloseCause::Refused(reason))
            }
            _ => Err(CloseCause::Failed(Error::Driver("accepted a client before its first topic"))),
        }
    }

    pub(super) fn end(&self, core: &mut SessionCore, cause: &CloseCause) {
        if self.candidate.version().is_v5() {
            disconnect_for_cause(core, cause, self.candidate.problem_information);
        }
    }
}
