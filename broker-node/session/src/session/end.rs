//! Session shutdown: the final packet, the will and the final output.

use std::sync::Arc;

use revoq_mqtt::{Disconnect, Packet, PacketType, ReasonCode};

use super::SessionCore;
use super::connected::ConnectedState;
use crate::{CloseCause, CloseReason, Error, SessionOutput, SessionState};

impl ConnectedState {
    pub(super) fn end(mut self, core: &mut SessionCore, cause: CloseCause) {
        if self.version.is_v5() {
            disconnect_for_cause(core, &cause, self.problem_information);
        }
        // [MQTT-3.14.4-3]: only a normal disconnection discards the will.
        let normal = cause == CloseCause::Disconnected(ReasonCode::Success);
        let will = self.will.take().filter(|_| !normal).map(|will| Arc::new(will.received_at(core.now)));
        let will_delay_s = self.will_delay_s.min(self.session_expiry_s);
        let state = self.into_state(core);
        let (session, transferable) = match state.expiry_s {
            0 => (None, state.into_transferable().collect()),
            _ => (Some(state), Vec::new()),
        };
        core.outputs.push_back(SessionOutput::Closed(CloseReason {
            cause,
            will,
            will_delay_s,
            session,
            transferable,
        }));
    }

    pub(super) fn into_state(mut self, core: &mut SessionCore) -> Box<SessionState> {
        let stream_acks = self.close_all(core);
        let (in_flight, queue) = core.outbound.take();
        Box::new(SessionState {
            expiry_s: self.session_expiry_s,
            streams_opened: self.streams_opened,
            subscriptions: self.subscriptions.into(),
            acks: self.acks,
            stream_acks,
            in_flight,
            queue,
        })
    }
}

/// Sends DISCONNECT, unless the client ended the connection or was rejected ([MQTT-3.14.4-1], 4.13.1).
pub(super) fn disconnect_for_cause(core: &mut SessionCore, cause: &CloseCause, problem_information: bool) {
    let (reason, text) = match cause {
        // paho-mqtt (1.6.1 to 2.1.0) reads the reason code only if a reason string follows.
        CloseCause::Cut(reason) => (*reason, Some(reason.name().to_owned())),
        CloseCause::Failed(error) => (error.reason_code(), reason_string(error)),
        CloseCause::Disconnected(_) | CloseCause::ConnectionLost | CloseCause::Refused(_) => return,
    };
    disconnect(core, reason, text, problem_information);
}

/// Sends DISCONNECT, unless the configuration withholds the reason. `text` is the reason string, if the client
/// requested problem information.
pub(super) fn disconnect(
    core: &mut SessionCore,
    reason: ReasonCode,
    text: Option<String>,
    problem_information: bool,
) {
    if core.config.withholds(reason, core.outbound.version) {
        return;
    }
    let legal = reason.is_error() && reason.belongs_to(PacketType::Disconnect);
    let reason = if legal { reason } else { ReasonCode::UnspecifiedError };
    let mut disconnect = Disconnect::new(reason);
    disconnect.server_reference = core.config.reference(reason);
    disconnect.properties.reason_string =
        text.filter(|_| problem_information).and_then(|text| text.parse().ok());
    if core.outbound.write_response(&Packet::Disconnect(disconnect)).is_err() {
        // Retry without the reason string. If it still does not fit, close without a DISCONNECT.
        let _ = core.outbound.write_response(&Packet::Disconnect(Disconnect::new(reason)));
    }
}

impl SessionCore {
    /// Closes the connection of a client that was not accepted, or that has not been told of its acceptance.
    pub(super) fn close(&mut self, cause: CloseCause, session: Option<Box<SessionState>>) {
        let session = session.filter(|session| session.expiry_s > 0);
        let will = None;
        let will_delay_s = 0;
        let transferable = Vec::new();
        self.outputs.push_back(SessionOutput::Closed(CloseReason {
            cause,
            will,
            will_delay_s,
            session,
            transferable,
        }));
    }
}

/// Returns the human-readable reason for the client. Internal errors are not disclosed.
pub(super) fn reason_string(error: &Error) -> Option<String> {
    match error {
        Error::Decode(error) => Some(error.fault.to_string()),
        Error::Driver(_) | Error::Encode(_) => None,
        error => Some(error.to_string()),
    }
}
