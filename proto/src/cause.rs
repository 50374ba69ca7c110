//! A [`Cause`] in gRPC, where it is a code with named fields so that a client needs no enumeration of them.

use revoq_credentials::Cause;
use revoq_credentials::cause::DeniedRequest;

use crate::v1;

/// A longer value of a field is shortened, and then ends in `…`.
const VALUE_BYTES: usize = 256;

/// The fields of a [`DeniedRequest`].
const ACTION: &str = "action";
const TOPIC: &str = "topic";
/// The field in which a replica says what a broker node may tell the client.
const SUMMARY: &str = "summary";

impl From<&Cause> for v1::Cause {
    fn from(cause: &Cause) -> v1::Cause {
        let fields = cause.fields().into_iter();
        fields.fold(v1::Cause::named(cause.code()), |wire, (name, value)| wire.with(&name, value))
    }
}

impl From<Cause> for v1::Cause {
    fn from(cause: Cause) -> v1::Cause {
        (&cause).into()
    }
}

impl From<&v1::Cause> for Cause {
    fn from(wire: &v1::Cause) -> Cause {
        Cause::from_parts(&wire.code, &wire.fields).unwrap_or_default()
    }
}

impl From<DeniedRequest> for v1::Cause {
    fn from(DeniedRequest { cause, action, topic }: DeniedRequest) -> v1::Cause {
        v1::Cause::from(cause).with(ACTION, action).with(TOPIC, topic)
    }
}

impl From<&v1::Cause> for DeniedRequest {
    fn from(wire: &v1::Cause) -> DeniedRequest {
        let [action, topic] = [ACTION, TOPIC].map(|name| wire.fields.get(name).cloned().unwrap_or_default());
        DeniedRequest { cause: wire.into(), action, topic }
    }
}

impl v1::Cause {
    /// Returns a cause whose code is the reason of a disconnect, or a kind of finding.
    pub fn named(code: &str) -> v1::Cause {
        v1::Cause { code: code.to_owned(), ..v1::Cause::default() }
    }

    /// Returns the cause of a refusal, with what the client may be told.
    pub fn with_summary(cause: Cause, summary: String) -> v1::Cause {
        v1::Cause::from(cause).with(SUMMARY, summary)
    }

    /// See [`v1::Cause::with_summary`].
    pub fn summary(&self) -> Option<&str> {
        self.fields.get(SUMMARY).map(String::as_str)
    }

    fn with(mut self, name: &str, mut value: String) -> v1::Cause {
        if value.len() > VALUE_BYTES {
            value = format!("{}…", &value[..value.floor_char_boundary(VALUE_BYTES)]);
        }
        self.fields.insert(name.to_owned(), value);
        self
    }
}

macro_rules! messages_with_cause {
    ($($Message:ident),*) => {$(
        impl v1::$Message {
            /// Returns `typed_cause`, or [`Cause::Other`] if it is absent or unknown.
            pub fn known_cause(&self) -> Cause {
                self.typed_cause.as_ref().map_or_default(Cause::from)
            }
        }
    )*};
}

messages_with_cause!(ClientEvent, ClientProblem, Finding, LastDisconnect, Refusal);

/// The metadata key of an error's cause.
#[cfg(feature = "grpc")]
const METADATA_KEY: &str = "revoq-cause-bin";

/// Adds a cause to an error.
#[cfg(feature = "grpc")]
pub fn attach(cause: &Cause, mut status: tonic::Status) -> tonic::Status {
    let value = prost::Message::encode_to_vec(&v1::Cause::from(cause));
    status.metadata_mut().insert_bin(METADATA_KEY, tonic::metadata::MetadataValue::from_bytes(&value));
    status
}

/// Returns the cause that [`attach`] has added.
#[cfg(feature = "grpc")]
pub fn of_status(status: &tonic::Status) -> Option<Cause> {
    let wire: v1::Cause =
        prost::Message::decode(status.metadata().get_bin(METADATA_KEY)?.to_bytes().ok()?).ok()?;
    Some(Cause::from(&wire))
}
