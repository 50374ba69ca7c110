//! Clients that receive CONNACK first, and are then identified by the topic of their first PUBLISH or
//! SUBSCRIBE.

use bytes::Bytes;
use revoq_mqtt::{ClientId, Packet, decode};

use super::Core;
use super::connect::Candidate;
use super::connected::Connected;
use super::end::{disconnect, say_goodbye};
use crate::{Admission, Cause, Error, Output, Tick};

/// A client that has received CONNACK, but has no session, will or subscriptions yet.
#[derive(Debug)]
pub(super) struct Introduction {
    candidate: Candidate,
    deadline: Tick,
    /// The packet that identified the client. It is processed once the client is accepted.
    first: Option<Bytes>,
}

impl Introduction {
    /// Sends CONNACK, and assigns `client_id` if the client sent none.
    pub(super) fn begin(
        core: &mut Core,
        mut candidate: Candidate,
        client_id: Option<ClientId>,
    ) -> Result<Introduction, Cause> {
        candidate.answer_ahead(core, client_id).map_err(Cause::Failed)?;
        let deadline = core.now + core.config.connect_timeout_ms;
        Ok(Introduction { candidate, deadline, first: None })
    }

    pub(super) fn candidate(&self) -> &Candidate {
        &self.candidate
    }

    /// Whether the client's next packet can be processed now. After the identifying packet, reading pauses
    /// until the driver decides.
    pub(super) fn wants_bytes(&self) -> bool {
        self.first.is_none()
    }

    /// The deadline for the identifying packet, or `None` once it has arrived.
    pub(super) fn deadline(&self) -> Option<Tick> {
        self.first.is_none().then_some(self.deadline)
    }

    pub(super) fn handle_frame(&mut self, core: &mut Core, frame: Bytes) -> Result<(), Cause> {
        let packet = decode(frame.clone(), self.candidate.version());
        let topic = match packet.map_err(|error| Cause::Failed(error.into()))? {
            Packet::PingReq => return core.outbound.answer(&Packet::PingResp).map_err(Cause::Failed),
            Packet::Disconnect(disconnect) => return Err(Cause::Disconnected(disconnect.reason)),
            Packet::Publish(publish) => publish.topic.as_str().to_owned(),
            Packet::Subscribe(subscribe) => {
                let first = subscribe.subscriptions.first();
                first.map(|subscription| subscription.filter.as_str().to_owned()).unwrap_or_default()
            }
            packet => return Err(Cause::Failed(Error::Unexpected(packet.packet_type()))),
        };
        self.first = Some(frame);
        core.outputs.push_back(Output::Introduced(topic));
        Ok(())
    }

    /// Applies the driver's decision, and returns the first packet of an accepted client. No session is
    /// resumed, because CONNACK reported that none is present.
    pub(super) fn admit(self, core: &mut Core, admission: Admission) -> Result<(Connected, Bytes), Cause> {
        match (admission, self.first) {
            (Admission::Accept(_), Some(first)) => {
                Ok((self.candidate.connected(core, None, None, None), first))
            }
            (Admission::Refuse { reason, text }, _) => {
                if self.candidate.version().is_v5() {
                    disconnect(core, reason, text, self.candidate.problem_information);
                }
                Err(Cause::Refused(reason))
            }
            _ => Err(Cause::Failed(Error::Driver("accepted a client before its first topic"))),
        }
    }

    pub(super) fn end(&self, core: &mut Core, cause: &Cause) {
        if self.candidate.version().is_v5() {
            say_goodbye(core, cause, self.candidate.problem_information);
        }
    }
}
