//! Maps the usernames of the password and ACL files to devices.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{DeviceName, Fingerprint, Verifier};

use super::SourceFiles;
use super::acl::Acl;
use super::config::Directive;
use super::findings::{Finding, Findings, PASSWORD_LINE, Place};
use super::listeners::Listeners;
use crate::password_list::PasswordOrHash;
use crate::password_list::mosquitto::MosquittoPasswordFile;

/// The label of every imported device, with the value [`PLAIN`] or [`EXPANDED`].
pub(super) const USER_LABEL: &str = "mosquitto-user";
/// `${device}` can stand for the username, so the device shares the policy of the ACL's patterns.
pub(super) const PLAIN: &str = "plain";
/// The device's own policy contains the patterns, with the username filled in.
const EXPANDED: &str = "expanded";
/// The label that selects the policy of a `user` block. It sorts, and so applies, before [`USER_LABEL`].
pub(super) const ACL_LABEL: &str = "mosquitto-acl";
/// The label that tells a later import whether the password has changed. It is a digest of the salt and the
/// hash, so it is of no use for guessing the password.
pub(super) const PASSWORD_LABEL: &str = "mosquitto-password";

/// A username that has a password, or a `user` block that a certificate can select.
pub(super) struct User {
    pub(super) name: String,
    pub(super) place: Place,
    pub(super) verifier: Option<Verifier>,
    pub(super) labels: BTreeMap<&'static str, String>,
}

impl User {
    fn new(name: String, device: &DeviceName, place: Place, acl: &Acl) -> User {
        let is_level = !name.contains(['+', '#']) && !name.starts_with('$');
        let is_plain =
            device.as_str() == name && (is_level || acl.patterns.is_empty() || acl.is_unrestricted);
        let labels = [(USER_LABEL, if is_plain { PLAIN } else { EXPANDED }.to_owned())].into();
        User { name, place, verifier: None, labels }
    }

    pub(super) fn is_plain(&self) -> bool {
        self.labels[USER_LABEL] == PLAIN
    }
}

/// Returns 128 bits of a hash of `content`, for use in a name or label.
pub(super) fn digest(content: impl AsRef<[u8]>) -> String {
    let start = Fingerprint::of(content.as_ref()).0.into_iter().take(16);
    format!("{:032x}", start.fold(0, |number: u128, byte| (number << 8) | u128::from(byte)))
}

/// `acl` is `None` if no listener authenticates clients.
pub(super) fn read(
    files: &dyn SourceFiles,
    listeners: &Listeners,
    acl: Option<&Acl>,
    findings: &mut Findings,
) -> BTreeMap<DeviceName, User> {
    let Some(acl) = acl else { return BTreeMap::new() };
    let has_certificates = !listeners.trust.is_empty();
    let file = listeners.password_file.as_ref();
    let mut users = file.map_or_default(|file| with_passwords(files, file, acl, findings));
    let known: BTreeSet<_> = users.values().map(|user| user.name.clone()).collect();
    for (name, (place, _)) in acl.users.iter().filter(|(name, _)| !known.contains(*name)) {
        let device =
            name.parse::<DeviceName>().ok().filter(|it| it.as_str() == name && !users.contains_key(it));
        match device.filter(|_| has_certificates) {
            Some(device) => {
                let user = User::new(name.clone(), &device, place.clone(), acl);
                users.insert(device, user);
            }
            None => findings.skip(Finding::new(place, "user", "no imported credential has this username")),
        }
    }
    for user in users.values().filter(|user| has_certificates && !user.is_plain()) {
        let reason = "a certificate with this common name must be registered with `certificate register`";
        findings.differ(Finding::new(&user.place, "user", reason));
    }
    users
}

fn with_passwords(
    files: &dyn SourceFiles,
    file: &Directive,
    acl: &Acl,
    findings: &mut Findings,
) -> BTreeMap<DeviceName, User> {
    let mut users = BTreeMap::new();
    let Some((path, text)) = findings.require(file.read(files)) else { return users };
    let MosquittoPasswordFile { entries, rejected } = MosquittoPasswordFile::parse(&text, None);
    for (line, reason) in rejected {
        findings.skip(Finding::new(&Place::new(&path, line), PASSWORD_LINE, reason));
    }
    let lines: Vec<_> = text.lines().collect();
    for entry in entries {
        let place = Place::new(&path, entry.line);
        let verifier = match entry.secret {
            PasswordOrHash::Hash(hash @ Verifier::Mosquitto(_)) => hash,
            PasswordOrHash::Hash(Verifier::Imported(hash)) if hash.algorithm() == "argon2id" => {
                Verifier::Imported(hash)
            }
            _ => {
                findings.skip(Finding::new(
                    &place,
                    PASSWORD_LINE,
                    "mosquitto does not accept this kind of hash",
                ));
                continue;
            }
        };
        let mut user = User::new(entry.username.to_string(), &entry.device, place, acl);
        user.verifier = Some(verifier);
        user.labels.insert(PASSWORD_LABEL, digest(lines[entry.line - 1].trim_ascii()));
        if let Some(other) = users.insert(entry.device, user) {
            findings.refuse(Finding::new(
                &other.place,
                PASSWORD_LINE,
                "another username has the same device name",
            ));
        }
    }
    users
}
