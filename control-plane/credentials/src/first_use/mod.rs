//! Registration on first use, for certificates of external authorities.
//!
//! An authority may have a [`FirstUse`] rule, which registers unknown certificates and names their devices.
//! Broker nodes and the control plane evaluate the same [`ExternalAuthorities`](crate::ExternalAuthorities),
//! so that broker nodes do not forward requests that would be refused.

mod defect;
mod template;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Millis};
use crate::limits::LABELS_PER_DEVICE_MAX;
use crate::names::{DeviceName, LabelKey, LabelValue, Labels, NameError, TenantName};
use crate::state::State;
use crate::x509::{self, Field, Fields, X509Error};
pub use defect::{CaDefect, CaDefects};
pub use template::Template;

/// An external authority's rule for registering certificates on first use.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub struct FirstUse {
    /// Certificates are registered as suspended, and each must be reactivated.
    #[n(0)]
    needs_approval: bool,
    /// The template for device names.
    #[n(1)]
    device: Template,
    /// The label templates for new devices.
    #[n(2)]
    labels: BTreeMap<LabelKey, Template>,
    /// `None` for the default options, so that such a rule keeps its encoding.
    #[n(3)]
    options: Option<FirstUseOptions>,
}

/// The parts of a [`FirstUse`] rule that need [`Feature::FirstUseOptions`](crate::Feature).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct FirstUseOptions {
    /// Also registers a certificate for a device that the rule did not create, if that device has all labels
    /// of the rule. The certificate must spell the device name exactly.
    #[n(0)]
    pub existing_devices: bool,
    /// Registers only certificates that the authority signed itself, without an intermediate.
    #[n(1)]
    pub direct_only: bool,
    /// Lets certificates with different keys join one device. It needs [`Feature::Format8`](crate::Feature).
    #[cbor(n(2), skip_if = "is_default")]
    pub several_keys: bool,
    /// The defects that CA certificates may have. Any needs [`Feature::Format8`](crate::Feature).
    #[cbor(n(3), skip_if = "is_default")]
    pub accepted_defects: CaDefects,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl FirstUse {
    /// Creates a rule.
    ///
    /// # Errors
    /// A template cannot produce a valid value, or gives all devices the same name.
    pub fn new(
        needs_approval: bool,
        device: Template,
        labels: BTreeMap<LabelKey, Template>,
    ) -> Result<FirstUse, NameError> {
        if device.is_constant() {
            let rule = "use at least one field, such as ${cn}, so that each device gets its own name";
            return Err(NameError::new("device name", &device.to_string(), rule));
        }
        device.sample().parse::<DeviceName>()?;
        if labels.len() > LABELS_PER_DEVICE_MAX {
            return Err(NameError::new("labels", &labels.len().to_string(), "at most 64"));
        }
        for template in labels.values() {
            template.sample().parse::<LabelValue>()?;
        }
        Ok(FirstUse { needs_approval, device, labels, options: None })
    }

    /// Replaces the options.
    #[must_use]
    pub fn with_options(self, options: FirstUseOptions) -> FirstUse {
        FirstUse { options: (options != FirstUseOptions::default()).then_some(options), ..self }
    }

    /// The options.
    pub fn options(&self) -> FirstUseOptions {
        self.options.unwrap_or_default()
    }

    /// Whether the rule has [`FirstUseOptions`].
    pub fn has_options(&self) -> bool {
        self.options.is_some()
    }

    /// Whether a certificate that yields the labels `derived` may join a device that the rule did not create.
    pub fn accepts_existing(&self, derived: &Labels, of_device: &Labels) -> bool {
        let matches = |key| derived.get(key).is_some_and(|value| of_device.get(key) == Some(value));
        self.options().existing_devices && self.labels.keys().all(matches)
    }

    /// Replaces [`FirstUseOptions::several_keys`].
    #[must_use]
    pub fn with_several_keys(self, several_keys: bool) -> FirstUse {
        let options = FirstUseOptions { several_keys, ..self.options() };
        self.with_options(options)
    }

    /// Whether a certificate may join a device that has other keys.
    pub fn accepts_further_keys(&self) -> bool {
        self.options().several_keys || self.options().existing_devices
    }

    /// Rejects a defect that the rule does not accept, in the DER certificates of its authority and of intermediates.
    ///
    /// # Errors
    /// The problem with its remedy.
    pub fn check_defects(&self, authority: &[u8], intermediates: &[Vec<u8>]) -> Result<(), String> {
        for defect in CaDefect::ALL.into_iter().filter(|one| !self.options().accepted_defects.contains(*one))
        {
            // Path validation has ignored the other certificates that may not sign.
            let others =
                intermediates.iter().map(Vec::as_slice).filter(|_| defect != CaDefect::NoKeyCertSign);
            if let Some(der) = others.chain([authority]).find(|der| defect.is_in(der)) {
                return Err(format!(
                    "the CA certificate {} {}: have it reissued, or give `revoqctl authority registration` the \
                     option --accept-defect {defect}",
                    x509::quoted(&x509::parse(der).map_or_default(|parsed| parsed.subject_text)),
                    defect.description()
                ));
            }
        }
        Ok(())
    }

    /// The registration mode: `required` without a rule, otherwise `on-first-use` or `on-approval`.
    pub fn kind(rule: Option<&FirstUse>) -> &'static str {
        match rule {
            None => "required",
            Some(FirstUse { needs_approval: false, .. }) => "on-first-use",
            Some(FirstUse { needs_approval: true, .. }) => "on-approval",
        }
    }

    /// The registration mode with the templates. This text is frozen because `apply` writes it to the audit
    /// log.
    pub fn text(rule: Option<&FirstUse>) -> String {
        let mut text = format!("registration {}", FirstUse::kind(rule));
        if let Some(FirstUse { device, labels, .. }) = rule {
            text.push_str(&format!(", device {device}"));
            text.extend(labels.iter().map(|(key, template)| format!(", label {key}={template}")));
        }
        let options = rule.map_or_default(FirstUse::options);
        text.extend(options.existing_devices.then_some(", existing devices"));
        text.extend(options.direct_only.then_some(", direct only"));
        text.extend(options.several_keys.then_some(", several keys"));
        text.extend(options.accepted_defects.iter().map(|defect| format!(", accepts {defect}")));
        text
    }

    /// Whether the text of a label template needs [`Feature::DeviceLabels`](crate::Feature).
    pub fn has_new_label_value(&self) -> bool {
        self.labels.values().any(|template| LabelValue::needs_feature(&template.sample()))
    }

    /// Whether a template has a field that needs [`Feature::Format6`](crate::Feature).
    pub fn needs_format_6(&self) -> bool {
        self.labels.values().chain([&self.device]).any(Template::needs_format_6)
    }

    /// Whether an operator must approve each certificate by reactivating it.
    pub fn needs_approval(&self) -> bool {
        self.needs_approval
    }

    /// The template for device names.
    pub fn device(&self) -> &Template {
        &self.device
    }

    /// The label templates for new devices.
    pub fn labels(&self) -> &BTreeMap<LabelKey, Template> {
        &self.labels
    }

    /// Derives the device name and labels from a DER certificate. A label is omitted if the certificate lacks
    /// one of its fields.
    ///
    /// # Errors
    /// The certificate is malformed, lacks a field for the device name, or yields an invalid name or label.
    pub fn describe(&self, leaf: &[u8]) -> Result<(DeviceName, Labels), NotTaken> {
        let fields = Fields::of(leaf)?;
        let text = self.device.fill(&fields).map_err(NotTaken::Field)?;
        let name: DeviceName = text.parse()?;
        if self.options().existing_devices && name.as_str() != text {
            let rule = "it must be in NFC without surrounding white space, or it could name another device";
            return Err(NameError::new("device name", &text, rule).into());
        }
        Ok((name, self.labels_of(&fields)?))
    }

    /// Derives only the labels, as in [`FirstUse::describe`].
    pub fn labels_of(&self, fields: &Fields) -> Result<Labels, NameError> {
        let mut labels = Labels::new();
        for (key, template) in &self.labels {
            if let Ok(value) = template.fill(fields) {
                labels.insert(key.clone(), value.parse()?);
            }
        }
        Ok(labels)
    }
}

/// The parameters of a first-use registration.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Taken {
    /// Whether the authority's rule requires approval.
    #[n(0)]
    pub needs_approval: bool,
    /// The labels of the device, if it has to be created.
    #[n(1)]
    pub labels: Labels,
    /// The fingerprint of the certificate's [twin](crate::x509::twin). A denied certificate must not be
    /// accepted as its twin.
    #[n(2)]
    pub twin: Option<Fingerprint>,
}

/// Why a certificate is not registered on first use. Details for the operator follow a semicolon in the
/// message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    /// The certificate is self-signed, or no authority above it has a first-use rule.
    #[error("certificate not registered")]
    NotRegistered,
    /// The chain ends before it reaches an external authority, for this reason.
    #[error("certificate not registered; {0}")]
    Unlinked(String),
    /// The nearest authority has no first-use rule, and so overrides that of the second one.
    #[error(
        "certificate not registered; {0} is closer to it than {1}, and has no first-use rule: set one with \
         `revoqctl authority registration`"
    )]
    Overridden(String, String),
    /// Authorities of two tenants signed the certificate, so its tenant is ambiguous.
    #[error(
        "certificate not registered; {0} and {1} both signed it: register it with `revoqctl certificate register`"
    )]
    SeveralTenants(String, String),
    /// An authority on the certificate's path is suspended or revoked.
    #[error("authority {2}; {1}")]
    Denied(TenantName, String, State),
    /// The certificate's authority has expired.
    #[error("authority expired; {0} expired at {1}: trust its successor")]
    AuthorityExpired(String, Millis),
    /// The certificate is malformed, outside its validity period, a CA certificate, or has an unsupported
    /// key.
    #[error("certificate not valid; {0}")]
    Leaf(String),
    /// The client sent more than this many certificates after its own.
    #[error("certificate not registered; its chain exceeds companions_max: send at most {0} CA certificates")]
    ChainTooLong(usize),
    /// No valid path leads to the authority.
    #[error("certificate not valid for {0}; {1}. To accept it anyway, use `revoqctl certificate register`")]
    Path(String, String),
    /// The certificate lacks a field that the device name template needs.
    #[error(
        "cannot create a device; the certificate has no ${{{0}}}, which the first-use rule requires: give \
         `revoqctl authority registration` another --device-name, such as '${{serial}}'"
    )]
    Field(Field),
    /// The rule produces an invalid name or label.
    #[error("cannot create a device; {0}")]
    Name(#[from] NameError),
}

impl From<X509Error> for NotTaken {
    fn from(error: X509Error) -> NotTaken {
        NotTaken::Leaf(error.to_string())
    }
}
