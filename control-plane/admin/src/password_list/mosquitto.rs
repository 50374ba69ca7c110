//! Reads a file that is known to be a mosquitto password file, so that nothing needs to be detected.
use std::collections::HashMap;

use revoq_credentials::DeviceName;

use super::{PasswordListEntry, PasswordOrHash, device_of, hash, invalid_field};

/// The lines of a mosquitto password file.
#[derive(Debug, Default)]
pub struct MosquittoPasswordFile {
    /// The logins, in file order. Usernames are unique, and every secret is a hash.
    pub entries: Vec<PasswordListEntry>,
    /// The number of each line that cannot be imported, with the reason.
    pub rejected: Vec<(usize, String)>,
}

impl MosquittoPasswordFile {
    /// Reads `username:hash` lines. A repeated username is rejected in all its lines, because one of them holds
    /// a password that mosquitto does not accept.
    #[must_use]
    pub fn parse(text: &str, device_prefix: Option<&DeviceName>) -> MosquittoPasswordFile {
        let lines =
            (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
        let logins = lines.map(|(number, line)| {
            let (username, secret) = line.split_once(':').unwrap_or((line, ""));
            (number, username.trim_ascii(), secret)
        });
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for (_, username, _) in logins.clone() {
            *counts.entry(username).or_default() += 1;
        }
        let mut file = MosquittoPasswordFile::default();
        for (line, username, secret) in logins {
            match entry(line, username, secret, device_prefix) {
                Ok(entry) if counts[username] == 1 => file.entries.push(entry),
                Ok(_) => file
                    .rejected
                    .push((line, "the username is repeated: keep only one of its lines".to_owned())),
                Err(problem) => file.rejected.push((line, problem)),
            }
        }
        file
    }
}

fn entry(
    line: usize,
    username: &str,
    secret: &str,
    device_prefix: Option<&DeviceName>,
) -> Result<PasswordListEntry, String> {
    let hash = hash::parse(secret).map_err(|error| error.to_string())?;
    let hash = hash.ok_or("expected `username:hash`: set the password with mosquitto_passwd")?;
    let username = username.parse().map_err(invalid_field("username"))?;
    let device = device_of(&username, device_prefix)?;
    Ok(PasswordListEntry { line, username, device, secret: PasswordOrHash::Hash(hash) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_imported_or_rejected() {
        let hash = format!("$6$c2FsdA==${}==", "A".repeat(86));
        let text = format!("# users\nDoe, J :{hash}\r\n\nb:SECRET\nc:{hash}\nc:$7$\nSECRET\na/b:{hash}");
        let file = MosquittoPasswordFile::parse(&text, None);
        let usernames: Vec<_> = file.entries.iter().map(|entry| entry.username.as_str()).collect();
        assert_eq!(usernames, ["Doe, J", "a/b"]);
        assert_eq!(file.rejected.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [4, 5, 6, 7]);
        assert!(!format!("{file:?}").contains("SECRET"));
    }
}
