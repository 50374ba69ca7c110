//! Reads arbitrary bytes as the file of `revoqctl apply`.

use std::mem::discriminant;

use revoq_admin::configuration::{References, parse};
use revoq_proto::input;

use super::EventPairCoverage;

const SECRET: &str = "Zq7#vK2!xW9";
/// Random bytes are rarely TOML, so the input also continues each of these.
const STARTS: [&str; 6] = [
    "",
    "[settings]\nlease = ",
    "[tenants.a.logins.b]\npassword = { env = 'A' }\n",
    "[tenants.a.policies.b]\ntext = '''",
    "[tenants.a.bridges.b]\nurl = { file = 'a' }\ntopics = '''",
    "[tenants.a.authorities.b]\ndevice_name = '''",
];

struct Secrets;

impl References for Secrets {
    fn file(&self, _: &str) -> Result<Vec<u8>, String> {
        Ok(SECRET.into())
    }

    fn variable(&self, _: &str) -> Option<Vec<u8>> {
        Some(SECRET.into())
    }
}

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let rest = input::normalized(&String::from_utf8_lossy(data)).into_owned();
    for start in STARTS {
        let text = format!("{start}{rest}{}", if start.ends_with("'''") { "'''" } else { "" });
        match parse(&text, &Secrets) {
            Ok(file) => {
                for entry in &file.entries {
                    assert!((1..=text.split('\n').count()).contains(&entry.line));
                    coverage.note(entry.declaration.object.as_ref().map(discriminant));
                }
            }
            Err(problems) => {
                assert!(!problems.is_empty());
                for problem in &problems {
                    coverage.note(problem.rsplit(' ').next().map(str::len));
                }
            }
        }
    }
    coverage
}
