//! Determines the meaning of each column, and reads rows accordingly.
use std::borrow::Cow;
use std::mem::take;

use clap::ValueEnum;

use super::fields::{CsvDialect, NumberedLine, UNCLOSED};
use super::titles::{ColumnTitle, HeaderCandidate};
use crate::source_status::{self, SourceStatus, StatusField};

const DEFAULT_ORDER: [ColumnRole; 3] = [ColumnRole::Username, ColumnRole::Password, ColumnRole::Device];
const NAME_THEM: &str = "name the columns in order, such as --columns username,password,ignore,device";

/// The content of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ColumnRole {
    /// The username
    Username,
    /// The password, or its hash
    Password,
    /// The name of the device
    Device,
    /// The salt of a hexadecimal SHA hash, as EMQX exports it
    Salt,
    /// A status such as active or disabled; a denied login is not imported
    Status,
    /// Not imported
    #[value(alias = "skip", alias = "_")]
    Ignore,
}

/// The columns of a list.
pub(super) struct ColumnLayout {
    dialect: CsvDialect,
    pub(super) order: Vec<ColumnRole>,
    /// The number of fields in a row, including empty ones at its end.
    width: usize,
    /// Whether the header indicates that the passwords are hashed.
    pub(super) is_hashed: bool,
    /// The titles of the header, if there is one.
    titles: Vec<ColumnTitle>,
    /// Whether the user has named the columns, and so knows which are ignored.
    is_given: bool,
}

/// The values of a row.
pub(super) struct LoginFields<'a> {
    pub(super) username: Cow<'a, str>,
    pub(super) password: Cow<'a, str>,
    pub(super) device: Option<Cow<'a, str>>,
    pub(super) salt: Option<Cow<'a, str>>,
    pub(super) status: SourceStatus,
}

impl ColumnLayout {
    /// Takes the columns from a header, unless `given` overrides them.
    pub(super) fn with_header(
        header: &HeaderCandidate,
        given: &[ColumnRole],
    ) -> Result<ColumnLayout, String> {
        let order = if given.is_empty() { columns_from_titles(&header.titles)? } else { given.to_vec() };
        let password = order.iter().zip(&header.titles).find(|(column, _)| **column == ColumnRole::Password);
        let is_hashed =
            matches!(password, Some((_, ColumnTitle::Hash))) || header.titles.contains(&ColumnTitle::Salt);
        let width = header.width.max(order.len());
        let titles = header.titles.clone();
        ColumnLayout { dialect: header.dialect, width, order, is_hashed, titles, is_given: !given.is_empty() }
            .checked()
    }

    /// Uses the `given` columns, or else the default order. The first row shows whether there is a device
    /// column.
    pub(super) fn without_header(
        rows: &[NumberedLine<'_>],
        given: &[ColumnRole],
    ) -> Result<ColumnLayout, String> {
        let dialect = CsvDialect::detect(rows)?;
        let count =
            dialect.fields(rows[0].text).map_or(2, |fields| fields.len().clamp(2, DEFAULT_ORDER.len()));
        let order = if given.is_empty() { &DEFAULT_ORDER[..count] } else { given };
        ColumnLayout {
            dialect,
            order: order.to_vec(),
            width: order.len(),
            is_hashed: false,
            titles: Vec::new(),
            is_given: !given.is_empty(),
        }
        .checked()
    }

    fn checked(self) -> Result<ColumnLayout, String> {
        let count = |column| self.order.iter().filter(|other| **other == column).count();
        if count(ColumnRole::Username) != 1
            || count(ColumnRole::Password) != 1
            || count(ColumnRole::Device) > 1
            || count(ColumnRole::Salt) > 1
        {
            return Err(
                "--columns must name username and password once each, and device and salt at most once"
                    .to_owned(),
            );
        }
        if self.dialect.separator == ':' && self.order != DEFAULT_ORDER[..2] {
            return Err(
                "with `:` as the separator, only username and password are read: use `,` instead".to_owned()
            );
        }
        Ok(self)
    }

    fn has_ignored(&self) -> bool {
        self.order.contains(&ColumnRole::Ignore)
    }

    /// Whether the row continues on the next line. Only an ignored column, such as a note, can hold a line
    /// break.
    pub(super) fn continues(&self, row: &str) -> bool {
        self.has_ignored() && self.dialect.fields(row) == Err(UNCLOSED)
    }

    /// Extracts the values of a row.
    pub(super) fn read<'a>(&self, row: &'a str) -> Result<LoginFields<'a>, String> {
        let mut fields = self.dialect.fields(row)?;
        // An unquoted separator in a password would move the rest of the password into an ignored column.
        let is_shifted = self.has_ignored() && fields.len() > self.width;
        if is_shifted || fields.iter().skip(self.order.len()).any(|field| !field.is_empty()) {
            return Err(format!(
                "there are more columns than expected: quote any password that contains a {}, or {NAME_THEM}",
                self.dialect.name()
            ));
        }
        let statuses = self.order.iter().enumerate().filter(|(_, column)| **column == ColumnRole::Status);
        let status = source_status::worst(statuses.map(|(at, _)| {
            let value = fields.get(at).map_or("", |value| &**value);
            match self.titles.get(at) {
                Some(ColumnTitle::Status(field)) => (*field, value),
                _ => (StatusField::State, value),
            }
        }))?;
        if status == SourceStatus::Accepted && !self.is_given {
            let mut ignored =
                self.order.iter().zip(&fields).filter(|(column, _)| **column == ColumnRole::Ignore);
            ignored.find_map(|(_, value)| source_status::ignored_denial(value)).map_or(Ok(()), Err)?;
        }
        let mut field = |column| {
            let at = self.order.iter().position(|other| *other == column)?;
            fields.get_mut(at).map(take)
        };
        match (field(ColumnRole::Username), field(ColumnRole::Password)) {
            (Some(username), Some(password)) => Ok(LoginFields {
                username,
                password,
                device: field(ColumnRole::Device),
                salt: field(ColumnRole::Salt),
                status,
            }),
            _ => Err(format!("there is no {} between username and password", self.dialect.name())),
        }
    }
}

/// Maps the titles of a header to columns.
fn columns_from_titles(titles: &[ColumnTitle]) -> Result<Vec<ColumnRole>, String> {
    let password = find_unique_title(
        titles,
        &[ColumnTitle::Password, ColumnTitle::Hash, ColumnTitle::Secret],
        "password",
    )?;
    let device = find_unique_title(titles, &[ColumnTitle::Device], "device")?;
    let username = find_unique_title(
        titles,
        &[ColumnTitle::Username, ColumnTitle::Name, ColumnTitle::Device, ColumnTitle::Identifier],
        "username",
    )?;
    let (username, password) = match (username, password, titles.len()) {
        (Some(username), Some(password), _) => (username, password),
        (Some(username), None, 2) => (username, 1 - username),
        (None, Some(password), 2) => (1 - password, password),
        (None, None, 2) => (0, 1),
        _ => return Err(format!("the header does not identify username and password: {NAME_THEM}")),
    };
    // In `device,name,password` the name may be a description.
    if titles[username] == ColumnTitle::Name && device.is_some_and(|device| device < username) {
        return Err(format!("more than one column could be the username: {NAME_THEM}"));
    }
    let role = |title: &ColumnTitle| match title {
        ColumnTitle::Salt => ColumnRole::Salt,
        ColumnTitle::Status(_) => ColumnRole::Status,
        _ => ColumnRole::Ignore,
    };
    let mut order: Vec<_> = titles.iter().map(role).collect();
    if let Some(device) = device {
        order[device] = ColumnRole::Device;
    }
    order[username] = ColumnRole::Username;
    order[password] = ColumnRole::Password;
    Ok(order)
}

/// Returns the index of the first `preferred` title that occurs. Fails if that title occurs more than once.
fn find_unique_title(
    titles: &[ColumnTitle],
    preferred: &[ColumnTitle],
    what: &str,
) -> Result<Option<usize>, String> {
    let Some(title) = preferred.iter().find(|title| titles.contains(title)) else { return Ok(None) };
    if titles.iter().filter(|other| *other == title).count() > 1 {
        return Err(format!("more than one column could be the {what}: {NAME_THEM}"));
    }
    Ok(titles.iter().position(|other| other == title))
}
