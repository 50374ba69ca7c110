//! Arguments that several commands share.
use std::time::Duration;

use clap::Args;
use revoq_credentials::{
    AuthorityName, CertificateId, DeviceName, Fingerprint, Label, Millis, ParsedSerialNumber, Selector,
    TenantName,
};

use crate::app::CommandContext;
use crate::error::Error;
use crate::parse::{self, CommandTarget};

/// The `--limit` option.
#[derive(Clone, Copy, Debug, Args)]
pub struct LimitArg {
    /// List at most this many entries [default: all]
    #[arg(long, value_name = "COUNT")]
    pub limit: Option<usize>,
}

/// The arguments that identify one certificate.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificate selectors")]
pub struct CertificateSelectorArgs {
    /// The certificate's id or SHA-256 fingerprint, a PEM or DER file, or the directory that
    /// `certificate issue --out` wrote
    #[arg(value_name = "CERTIFICATE")]
    pub certificate: Option<String>,
    /// The certificate's id: 32 hexadecimal digits
    #[arg(long)]
    pub id: Option<CertificateId>,
    /// The certificate's SHA-256 fingerprint: 64 hexadecimal digits, colons allowed
    #[arg(long)]
    pub fingerprint: Option<Fingerprint>,
    /// The serial number, as openssl, certutil or a browser prints it; requires --issuer. Prefix a
    /// hexadecimal number with 0x if it could be read as decimal
    #[arg(long, requires = "issuer")]
    pub serial: Option<ParsedSerialNumber>,
    /// The issuer's distinguished name, or its certificate file, which distinguishes authorities with the
    /// same name; requires --serial
    #[arg(long, requires = "serial", value_name = "NAME|FILE")]
    pub issuer: Option<String>,
}

impl CertificateSelectorArgs {
    /// Returns one target for each selector on the command line.
    fn choices(&self) -> Result<Vec<CommandTarget>, Error> {
        let mut choices = Vec::new();
        if let Some(text) = &self.certificate {
            choices.push(parse::certificate(text)?.into());
        }
        choices.extend(self.id.map(Selector::Id).map(CommandTarget::from));
        choices.extend(self.fingerprint.map(Selector::Fingerprint).map(CommandTarget::from));
        if let (Some(serial), Some(issuer)) = (&self.serial, &self.issuer) {
            choices.push(CommandTarget::serial(parse::issuer(issuer)?, serial));
        }
        Ok(choices)
    }

    /// Returns the selected certificate.
    ///
    /// # Errors
    /// [`Error::Usage`] unless exactly one selector is given.
    pub fn target(&self) -> Result<CommandTarget, Error> {
        one_of(self.choices()?, "CERTIFICATE, --id, --fingerprint, --serial with --issuer")?.ok_or_else(
            || {
                Error::Usage(
                    "name a certificate: CERTIFICATE, --id, --fingerprint, or --serial with --issuer"
                        .to_owned(),
                )
            },
        )
    }
}

/// The arguments that select one or more certificates.
#[derive(Clone, Debug, Args)]
pub struct SelectorArgs {
    /// Selectors of a single certificate.
    #[command(flatten)]
    pub one: CertificateSelectorArgs,
    /// Selectors of multiple certificates.
    #[command(flatten)]
    pub many: BulkSelectorArgs,
}

/// Selectors of more than one certificate.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Bulk selectors")]
pub struct BulkSelectorArgs {
    /// Select the certificates of this device; a suspension applies to the whole device
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// Select the credentials of devices with this label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::label)]
    pub label: Option<Label>,
    /// With --issued-before, select only this authority's certificates; alone, suspend or reactivate the authority
    #[arg(long)]
    pub authority: Option<AuthorityName>,
    /// Suspend or reactivate the whole tenant
    #[arg(long)]
    pub tenant_all: bool,
    /// Select certificates issued or registered before this time: 2026-03-01, 2026-03-01T12:00:00Z, "90m
    /// ago", now
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub issued_before: Option<Millis>,
}

pub(super) fn time(text: &str) -> Result<Millis, String> {
    parse::instant(text, parse::clock())
}

impl SelectorArgs {
    /// Returns the selected target, or `None` if no selector is given.
    ///
    /// # Errors
    /// [`Error::Usage`] if the selectors conflict.
    pub async fn optional(&self, app: &CommandContext<'_>) -> Result<Option<CommandTarget>, Error> {
        // Usage errors come first, and need no connection.
        match self.within(&app.global().tenant.clone().unwrap_or_default())? {
            Some(target) if target.selector.tenant().is_some() => self.within(&app.tenant().await?),
            selected => Ok(selected),
        }
    }

    fn within(&self, tenant: &TenantName) -> Result<Option<CommandTarget>, Error> {
        let mut choices = self.one.choices()?;
        choices.extend(self.many.choices(tenant).into_iter().map(CommandTarget::from));
        one_of(
            choices,
            "CERTIFICATE, --id, --fingerprint, --serial, --device, --label, --authority, --tenant-all, \
                         --issued-before (which --authority may narrow)",
        )
    }

    /// Returns the selected target.
    ///
    /// # Errors
    /// [`Error::Usage`] unless exactly one selector is given.
    pub async fn target(&self, app: &CommandContext<'_>) -> Result<CommandTarget, Error> {
        self.optional(app).await?.ok_or_else(|| {
            let flags = "CERTIFICATE, --id, --fingerprint, --serial with --issuer, --device, --label, --authority, \
                         --tenant-all or --issued-before";
            Error::Usage(format!("nothing is selected: give one of {flags}"))
        })
    }
}

impl BulkSelectorArgs {
    fn choices(&self, tenant: &TenantName) -> Vec<Selector> {
        let tenant = || tenant.clone();
        let mut choices = Vec::new();
        choices.extend(self.device.clone().map(|name| Selector::Device { tenant: tenant(), name }));
        choices.extend(self.label.clone().map(|Label { key, value }| Selector::Label {
            tenant: tenant(),
            key,
            value,
        }));
        if self.tenant_all {
            choices.push(Selector::Tenant(tenant()));
        }
        match (self.issued_before, self.authority.clone()) {
            (Some(time), authority) => {
                choices.push(Selector::IssuedBefore { tenant: tenant(), authority, time });
            }
            (None, Some(name)) => choices.push(Selector::Authority { tenant: tenant(), name }),
            (None, None) => {}
        }
        choices
    }
}

fn one_of(mut choices: Vec<CommandTarget>, flags: &str) -> Result<Option<CommandTarget>, Error> {
    if choices.len() > 1 {
        let named: Vec<String> = choices.iter().map(ToString::to_string).collect();
        let named = named.join("; ");
        return Err(Error::Usage(format!(
            "more than one selector is given ({named}): give only one of {flags}"
        )));
    }
    Ok(choices.pop())
}

/// Converts a time to live to milliseconds. `None` becomes 0, which selects the server's default.
#[must_use]
pub fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        selector: SelectorArgs,
        #[arg(long, default_value = "default")]
        tenant: TenantName,
    }

    fn select(line: &str) -> Result<Option<CommandTarget>, String> {
        let words = std::iter::once("test").chain(line.split_whitespace());
        let line = TestCli::try_parse_from(words).map_err(|error| error.to_string())?;
        line.selector.within(&line.tenant).map_err(|error| error.to_string())
    }

    #[test]
    fn each_selector_flag_yields_its_target() {
        let id = "00112233445566778899aabbccddeeff";
        let fingerprint = "ab".repeat(32);
        for (line, expected) in [
            (id.to_owned(), format!("certificate {id}")),
            (format!("--id {id}"), format!("certificate {id}")),
            (fingerprint.clone(), format!("certificate with fingerprint {fingerprint}")),
            (format!("--fingerprint {fingerprint}"), format!("certificate with fingerprint {fingerprint}")),
            ("--issuer CN=a --serial 256".to_owned(), "certificate 0x0100 of issuer CN=a".to_owned()),
            ("--issuer CN=a --serial 0x0100".to_owned(), "certificate 0x0100 of issuer CN=a".to_owned()),
            ("--issuer CN=a --serial 01:00".to_owned(), "certificate 0x0100 of issuer CN=a".to_owned()),
            ("--issuer CN=a --serial serial=0100".to_owned(), "certificate 0x0100 of issuer CN=a".to_owned()),
            ("--device pump-7".to_owned(), "device default/pump-7".to_owned()),
            ("--label site=berlin --tenant acme".to_owned(), "label site=berlin of tenant acme".to_owned()),
            ("--tenant-all --tenant acme".to_owned(), "tenant acme".to_owned()),
            ("--authority factory".to_owned(), "authority default/factory".to_owned()),
            (
                "--issued-before 2026-03-01".to_owned(),
                "certificates of tenant default issued before 2026-03-01T00:00:00.000Z".to_owned(),
            ),
            (
                "--issued-before 2026-03-01 --authority factory".to_owned(),
                "certificates of authority default/factory issued before 2026-03-01T00:00:00.000Z".to_owned(),
            ),
        ] {
            let selected = select(&line).expect(&line).expect("something is selected");
            assert_eq!(selected.to_string(), expected, "{line}");
        }
        assert_eq!(select("").expect("nothing"), None);
    }

    #[test]
    fn conflicting_and_invalid_selectors_are_rejected() {
        for (line, expected) in [
            ("--device a --label b=c", "more than one selector is given (device default/a; label b=c"),
            ("--tenant-all --authority x", "more than one"),
            ("--serial 5", "--issuer"),
            ("--issuer CN=a", "--serial"),
            ("--issuer CN=a --serial x", "decimal"),
            ("--label site", "KEY=VALUE"),
            ("--device a/b", "separates tenant and device"),
            ("--issued-before yesterday", "RFC 3339"),
            ("--id 00", "32 hexadecimal digits"),
            ("nothing-such", "64"),
        ] {
            let error = select(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
