//! The first line of a backup file. It is plain text, so that backups can be told apart without the secret.

use std::fmt;

use revoq_credentials::Millis;

/// The start of the line if the file holds only the credential state.
const VERSION_1: &str = "revoq-backup 1 ";
/// The start of the line if the file also holds the message log. Releases before 0.3.0 reject this version.
const VERSION_2: &str = "revoq-backup 2 ";
/// The maximum length of the line, in bytes.
pub const LINE_BYTES_MAX: usize = 256;

/// The first line of a backup of any version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The credential state in the backup.
    pub header: Header,
    /// The applied index of the message log, if the backup includes it.
    pub messages: Option<u64>,
}

/// Identifies the credential state in a backup. It is the whole first line of a backup without messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The name of the cluster.
    pub cluster: String,
    /// The revision of the credential state.
    pub revision: u64,
    /// The number of the last audit entry in the backup.
    pub audit: u64,
    /// When the backup was taken.
    pub time: Millis,
}

impl Summary {
    /// Parses the first line of `start`, which is the start of a file.
    #[must_use]
    pub fn parse(start: &[u8]) -> Option<Summary> {
        let line = std::str::from_utf8(start.split(|byte| *byte == b'\n').next()?).ok()?;
        let Some(fields) = line.strip_prefix(VERSION_2) else {
            return Some(Summary { header: Header::parse(line)?, messages: None });
        };
        let (header, messages) = fields.rsplit_once(" messages=")?;
        Some(Summary { header: Header::parse_fields(header)?, messages: Some(messages.parse().ok()?) })
    }
}

/// The line, without a newline.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.messages {
            None => self.header.fmt(f),
            Some(index) => write!(f, "{VERSION_2}{} messages={index}", self.header.fields()),
        }
    }
}

impl Header {
    /// Parses the first line of a backup without messages. A trailing newline is optional.
    #[must_use]
    pub fn parse(line: &str) -> Option<Header> {
        Header::parse_fields(line.trim_end_matches('\n').strip_prefix(VERSION_1)?)
    }

    fn parse_fields(fields: &str) -> Option<Header> {
        let mut words = fields.split(' ');
        let mut word = |name: &str| words.next()?.strip_prefix(name)?.strip_prefix('=');
        Some(Header {
            cluster: word("cluster")?.to_owned(),
            revision: word("revision")?.parse().ok()?,
            audit: word("audit")?.parse().ok()?,
            time: Millis::parse(word("time")?)?,
        })
    }

    fn fields(&self) -> String {
        let Header { cluster, revision, audit, time } = self;
        format!("cluster={cluster} revision={revision} audit={audit} time={time}")
    }
}

/// The line, without a newline.
impl fmt::Display for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VERSION_1}{}", self.fields())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_round_trip() {
        let header =
            Header { cluster: "plant".into(), revision: 7, audit: 5, time: Millis(1_767_225_600_000) };
        let fields = "cluster=plant revision=7 audit=5 time=2026-01-01T00:00:00.000Z";
        for (messages, line) in [
            (None, format!("revoq-backup 1 {fields}")),
            (Some(9), format!("revoq-backup 2 {fields} messages=9")),
        ] {
            let summary = Summary { header: header.clone(), messages };
            assert_eq!(summary.to_string(), line);
            assert_eq!(Summary::parse(&[line.as_bytes(), b"\n\xff"].concat()), Some(summary));
            assert_eq!(Header::parse(&(line.clone() + "\n")), messages.is_none().then(|| header.clone()));
            assert_eq!(Summary::parse(line.replace("audit", "log").as_bytes()), None);
        }
        for wrong in
            ["", "revoq-backup 1 ", &format!("revoq-backup 2 {fields}"), &format!("revoq-backup 3 {fields}")]
        {
            assert_eq!(Summary::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
