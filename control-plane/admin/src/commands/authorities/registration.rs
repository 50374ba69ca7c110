//! Options for registering an external authority's certificates on first use.
use clap::{Args, ValueEnum};
use revoq_credentials::{LabelKey, Template};
use revoq_proto::v1;

use crate::error::Error;
use crate::parse;

/// How an external authority's certificates are registered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum RegistrationMode {
    /// Register each certificate with `revoqctl certificate register`; all others are rejected
    #[default]
    Required,
    /// Register and accept a certificate when its device first connects
    OnFirstUse,
    /// Register a certificate when its device first connects; approve it with
    /// `revoqctl certificate approve`
    OnApproval,
}

/// The names and labels of devices that are created on first connection.
#[derive(Debug, Args)]
pub struct DeviceTemplateArgs {
    /// A template for the device name, using certificate fields: ${cn}, ${serial}, ${fingerprint},
    /// ${dn.serialNumber}, ${dn.OU}, ${san.dns}, ${san.uri}, ${san.email}, ${san.hw_serial}, ${san.hw_type}
    /// [default: ${cn}]
    #[expect(clippy::doc_markdown, reason = "this is the help text")]
    #[arg(long, value_name = "TEMPLATE")]
    pub device_name: Option<Template>,
    /// A label for the device, such as 'site=${dn.L}'; repeatable
    #[arg(long, value_name = "KEY=TEMPLATE", value_parser = parse::label_template)]
    pub label: Vec<(LabelKey, Template)>,
    /// Let certificates with different keys join one device if they get the same name, as after a renewal with a new key
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub several_keys: Option<bool>,
    /// Register certificates below a CA that has this defect: no-key-cert-sign, policy-constraints; repeatable. `none`
    /// withdraws all
    #[arg(long, value_name = "DEFECT", value_delimiter = ',')]
    pub accept_defect: Vec<String>,
}

impl RegistrationMode {
    /// Builds the first-use rule. Options that `naming` omits keep their values from `before`.
    ///
    /// # Errors
    /// [`Error::Usage`] if templates are given with [`RegistrationMode::Required`], which creates no devices.
    pub fn rule(
        self,
        naming: DeviceTemplateArgs,
        before: Option<v1::FirstUse>,
    ) -> Result<Option<v1::FirstUse>, Error> {
        let DeviceTemplateArgs { device_name, label, several_keys, accept_defect } = naming;
        if self == RegistrationMode::Required {
            if device_name.is_some()
                || !label.is_empty()
                || several_keys.is_some()
                || !accept_defect.is_empty()
            {
                let text = "--device-name, --label, --several-keys and --accept-defect require registration on-first-use or on-approval";
                return Err(Error::Usage(text.to_owned()));
            }
            return Ok(None);
        }
        let mut rule = before.unwrap_or_default();
        rule.needs_approval = self == RegistrationMode::OnApproval;
        rule.several_keys = several_keys;
        if !accept_defect.is_empty() {
            rule.accepted_defects = if accept_defect == ["none"] { Vec::new() } else { accept_defect };
        }
        if let Some(name) = device_name {
            rule.device = name.to_string();
        }
        if !label.is_empty() {
            let labels = label.iter();
            let wire =
                labels.map(|(key, value)| v1::Label { key: key.to_string(), value: value.to_string() });
            rule.labels = wire.collect();
        }
        Ok(Some(rule))
    }
}
