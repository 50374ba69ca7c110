//! The policies that can be applied by name.

/// The policy that confines each device to its own topics. Attached to all clients by default.
pub const OWN_TOPICS: &str = "own-topics";
/// The statements of [`OWN_TOPICS`].
pub const OWN_TOPICS_TEXT: &str = "allow connect\nallow publish,subscribe devices/${device}/#\n";

/// The policy for services, which may publish and subscribe to every topic.
pub const SERVICES: &str = "services";
/// The statements of [`SERVICES`].
pub const SERVICES_TEXT: &str = "allow connect\nallow publish,subscribe #\nallow subscribe $SYS/#\n";
/// The label that marks a device as a service, whatever its value.
pub const SERVICE_LABEL: &str = "service";
/// The label that `revoqctl apply` gives to the device of a login that lacks [`SERVICE_LABEL`].
pub const DECLARED_LABEL: &str = "revoq-apply";
