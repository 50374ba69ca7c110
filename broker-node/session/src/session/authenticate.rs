//! Enhanced authentication (MQTT 5.0 section 4.12): the exchange before CONNACK, and re-authentication of a
//! connected client. The driver interprets the authentication data.

use bytes::Bytes;
use revoq_mqtt::{Auth, Authentication, ClientId, Packet, PacketType, ReasonCode, Text, Version, decode};

use super::connect::AdmissionCandidate;
use super::connected::ConnectedState;
use super::{ConnectionState, Session, SessionCore};
use crate::{
    AuthenticationRequest, AuthenticationResponse, CloseCause, ConnectRequest, Error, MonotonicMillis,
    SessionOutput,
};

/// The side that takes the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AuthTurn {
    Client,
    Driver,
}

/// The authentication exchange before a client is accepted or rejected.
#[derive(Debug)]
pub(super) struct AuthExchange {
    candidate: AdmissionCandidate,
    request: Box<ConnectRequest>,
    method: Text,
    turn: AuthTurn,
    /// The same deadline as for CONNECT.
    deadline: MonotonicMillis,
}

impl AuthExchange {
    /// Starts the exchange for a CONNECT with a supported method.
    pub(super) fn begin(
        core: &mut SessionCore,
        candidate: AdmissionCandidate,
        request: Box<ConnectRequest>,
        first: &Authentication,
        deadline: MonotonicMillis,
    ) -> AuthExchange {
        candidate.open(core);
        let method = first.method.detached();
        core.request_authentication(request.client_id.as_ref(), &method, first.data.as_ref(), true);
        AuthExchange { candidate, request, method, turn: AuthTurn::Driver, deadline }
    }

    pub(super) fn deadline(&self) -> MonotonicMillis {
        self.deadline
    }

    /// Whether the client's next packet can be processed now.
    pub(super) fn wants_bytes(&self) -> bool {
        self.turn == AuthTurn::Client
    }

    /// Before CONNACK a client may send AUTH and DISCONNECT ([MQTT-3.1.2-30]).
    pub(super) fn handle_frame(&mut self, core: &mut SessionCore, frame: Bytes) -> Result<(), CloseCause> {
        match decode(frame, Version::V5).map_err(|error| CloseCause::Failed(error.into()))? {
            Packet::Auth(auth) => self.handle_auth(core, &auth).map_err(CloseCause::Failed),
            Packet::Disconnect(disconnect) => Err(CloseCause::Disconnected(disconnect.reason)),
            other => Err(CloseCause::Failed(Error::Unexpected(other.packet_type()))),
        }
    }

    fn handle_auth(&mut self, core: &mut SessionCore, auth: &Auth) -> Result<(), Error> {
        let sent = check_method(auth, &self.method)?;
        if auth.reason != ReasonCode::ContinueAuthentication {
            return Err(Error::Unexpected(PacketType::Auth));
        }
        self.turn = AuthTurn::Driver;
        core.request_authentication(self.request.client_id.as_ref(), &self.method, sent.data.as_ref(), false);
        Ok(())
    }

    /// Handles the driver's response to the client's last step.
    pub(super) fn handle_response(
        mut self: Box<Self>,
        core: &mut SessionCore,
        response: AuthenticationResponse,
    ) -> Result<ConnectionState, CloseCause> {
        match response {
            AuthenticationResponse::Continue(data) => {
                let challenge = auth(ReasonCode::ContinueAuthentication, &self.method, Some(data));
                if let Err(error) = core.outbound.write_response(&challenge) {
                    self.end(core, &CloseCause::Failed(error.clone()));
                    return Err(CloseCause::Failed(error));
                }
                self.turn = AuthTurn::Client;
                Ok(ConnectionState::Authenticating(self))
            }
            AuthenticationResponse::Success(data) => {
                let AuthExchange { mut candidate, request, method, .. } = *self;
                candidate.authentication = Some(Authentication { method, data });
                core.outputs.push_back(SessionOutput::Connect(request));
                Ok(ConnectionState::AwaitingAdmission(Box::new(candidate)))
            }
            AuthenticationResponse::Failure(reason) => Err(self.candidate.refuse(core, reason, None)),
        }
    }

    /// Aborts the exchange, and rejects the client ([MQTT-4.12.0-4]) unless it has disconnected.
    pub(super) fn end(&self, core: &mut SessionCore, cause: &CloseCause) {
        let (reason, text) = match cause {
            CloseCause::Cut(reason) => (*reason, None),
            CloseCause::Failed(error) => (error.reason_code(), super::end::reason_string(error)),
            CloseCause::Disconnected(_) | CloseCause::ConnectionLost | CloseCause::Refused(_) => return,
        };
        self.candidate.refuse(core, reason, text.as_deref());
    }
}

/// The state of a connected client that used enhanced authentication.
#[derive(Debug)]
pub(super) struct EnhancedAuthState {
    method: Text,
    /// For a re-authentication in progress: whose turn it is, and the deadline.
    in_progress: Option<(AuthTurn, MonotonicMillis)>,
}

impl EnhancedAuthState {
    pub(super) fn new(method: Text) -> EnhancedAuthState {
        EnhancedAuthState { method, in_progress: None }
    }
}

impl ConnectedState {
    /// The deadline of a re-authentication in progress.
    pub(super) fn authentication_deadline(&self) -> Option<MonotonicMillis> {
        let (_, deadline) = self.authenticated.as_ref()?.in_progress?;
        Some(deadline)
    }

    pub(super) fn check_authentication(&self, core: &SessionCore) -> Result<(), Error> {
        match self.authenticated.as_ref().and_then(|known| known.in_progress) {
            Some((AuthTurn::Driver, deadline)) if core.now >= deadline => {
                Err(Error::NotAuthenticated(ReasonCode::ServerBusy))
            }
            Some((AuthTurn::Client, deadline)) if core.now >= deadline => {
                Err(Error::AuthenticationTimeout(core.config.connect_timeout_ms))
            }
            _ => Ok(()),
        }
    }

    /// Starts or continues a re-authentication (section 4.12.1). Other traffic continues meanwhile.
    pub(super) fn handle_auth(&mut self, core: &mut SessionCore, auth: &Auth) -> Result<(), Error> {
        let unexpected = Error::Unexpected(PacketType::Auth);
        let Some(known) = &mut self.authenticated else { return Err(unexpected) };
        let sent = check_method(auth, &known.method)?;
        let (begins, deadline) = match (auth.reason, known.in_progress) {
            (ReasonCode::ReAuthenticate, None) => (true, core.now + core.config.connect_timeout_ms),
            (ReasonCode::ContinueAuthentication, Some((AuthTurn::Client, deadline))) => (false, deadline),
            _ => return Err(unexpected),
        };
        known.in_progress = Some((AuthTurn::Driver, deadline));
        core.request_authentication(Some(&self.client_id), &known.method, sent.data.as_ref(), begins);
        Ok(())
    }

    /// Handles the driver's response to the client's last step.
    pub(super) fn authenticate(
        &mut self,
        core: &mut SessionCore,
        response: AuthenticationResponse,
    ) -> Result<(), Error> {
        let Some(known) = &mut self.authenticated else { return Ok(()) };
        let Some((AuthTurn::Driver, deadline)) = known.in_progress else { return Ok(()) };
        let packet = match response {
            AuthenticationResponse::Continue(data) => {
                known.in_progress = Some((AuthTurn::Client, deadline));
                auth(ReasonCode::ContinueAuthentication, &known.method, Some(data))
            }
            AuthenticationResponse::Success(data) => {
                known.in_progress = None;
                auth(ReasonCode::Success, &known.method, data)
            }
            AuthenticationResponse::Failure(reason) => return Err(Error::NotAuthenticated(reason)),
        };
        core.outbound.write_response(&packet)
    }
}

impl Session {
    /// Handles the driver's response to [`SessionOutput::Authenticate`].
    pub fn handle_authentication(&mut self, now: MonotonicMillis, response: AuthenticationResponse) {
        if !matches!(self.state, ConnectionState::Authenticating(_)) {
            return self.connected(now, |connected, core| connected.authenticate(core, response));
        }
        self.core.advance(now);
        if let ConnectionState::Authenticating(exchange) =
            std::mem::replace(&mut self.state, ConnectionState::Closed)
        {
            match exchange.handle_response(&mut self.core, response) {
                Ok(state) => self.state = state,
                Err(cause) => self.core.close(cause, None),
            }
        }
    }
}

impl SessionCore {
    fn request_authentication(
        &mut self,
        client_id: Option<&ClientId>,
        method: &Text,
        data: Option<&Bytes>,
        begins: bool,
    ) {
        // Copy the data, because a slice would keep the read buffer alive.
        let data = data.map_or_else(Bytes::new, |data| Bytes::copy_from_slice(data));
        let client_id = client_id.cloned();
        let method = method.clone();
        let request = AuthenticationRequest { client_id, method, data, begins };
        self.outputs.push_back(SessionOutput::Authenticate(Box::new(request)));
    }
}

/// Checks that AUTH uses the same method as CONNECT ([MQTT-4.12.0-5], [MQTT-4.12.1-1]).
fn check_method<'a>(auth: &'a Auth, method: &Text) -> Result<&'a Authentication, Error> {
    auth.authentication.as_ref().filter(|sent| sent.method == *method).ok_or(Error::AuthenticationMethod)
}

fn auth(reason: ReasonCode, method: &Text, data: Option<Bytes>) -> Packet {
    let authentication = Some(Authentication { method: method.clone(), data });
    Packet::Auth(Auth { reason, authentication, properties: Default::default() })
}
