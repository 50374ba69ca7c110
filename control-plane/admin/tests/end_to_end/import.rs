//! Passwords of a fleet, from a file.
use revoq_proto::v1;

use crate::server::Script;
use crate::{Done, Lab};

/// From `mosquitto_passwd`.
const PENCIL: &str = "$7$101$s3xAK73k/SgTgyPQ$FTZvno33hudEKxEVj29qrzgXQ2Jivfnsptzm37VXOfEbdDkhv32d6AfuqD53HhfTnqgA9lQ5muMfrwhDA/IUSg==";

impl Lab {
    /// `password import` of a list.
    async fn import(&self, list: &str, options: &str) -> Done {
        std::fs::write(self.path("list"), list).expect("written");
        self.ctl(&format!("password import {{}}/list --iterations 4096 {options}")).await
    }

    fn devices(&self) -> Vec<(String, String)> {
        self.servers[0].passwords().into_iter().map(|(username, set)| (username, set.device)).collect()
    }
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(username, device)| ((*username).to_owned(), (*device).to_owned())).collect()
}

#[tokio::test]
async fn a_list_is_imported_and_what_is_there_is_left_alone() {
    let lab = Lab::start([Script::default()]).await;
    let list = format!("username,password,device\r\na,SECRET,pump\r\nb,{PENCIL},\r\nc, SECRET,\r\n");
    let dry = lab.import(&list, "--dry-run").await;
    assert_eq!((dry.code, dry.out.as_str()), (0, "dry run: 3 passwords would be set\n"), "{dry:?}");
    assert!(dry.notes.contains("Line 1 names the columns"), "{dry:?}");
    assert!(dry.notes.contains("line 4 begins or ends with a space"), "{dry:?}");
    assert_eq!(lab.devices(), []);

    let done = lab.import(&list, "--device-prefix site- --tenant acme").await;
    assert_eq!((done.code, done.out.as_str()), (0, "3 passwords set; revision 3\n"), "{done:?}");
    assert_eq!(lab.devices(), pairs(&[("a", "pump"), ("b", "site-b"), ("c", "site-c")]));
    let set = lab.servers[0].passwords();
    let verifier = |username: &str| set[username].verifier.clone().expect("it is there");
    assert_eq!((set["a"].tenant.as_str(), verifier("a").iterations), ("acme", 4_096));
    assert_eq!(verifier("b").mosquitto.map(|hash| (hash.algorithm, hash.iterations)), Some((7, 101)));

    let again = lab.import("a:2\nb:2\nc:2\nd:2\n", "--output json").await;
    let summary = r#"{
  "dry_run": false,
  "revision": 4,
  "set": 1,
  "replaced": 0,
  "unchanged": 3
}
"#;
    assert_eq!((again.code, again.out.as_str()), (0, summary), "{again:?}");
    assert_eq!(lab.servers[0].passwords()["a"], set["a"]);
    assert!(![dry, done, again].iter().any(|done| format!("{done:?}").contains("SECRET")));
}

#[tokio::test]
async fn passwords_are_replaced_on_demand() {
    let lab = Lab::start([Script::default()]).await;
    lab.import("a:1\nb:1", "").await;
    let before = lab.servers[0].passwords();
    let wrong = lab.import("a,2,pump\nb,2,\n", "--replace").await;
    assert_eq!(wrong.code, 2, "{wrong:?}");
    assert!(wrong.notes.contains("line 1: the username belongs to device a"), "{wrong:?}");
    assert_eq!(lab.servers[0].passwords(), before, "nothing is changed");
    let done = lab.import("a:2\nc:2\n", "--replace").await;
    assert_eq!(done.out, "2 passwords set (1 in the place of another); revision 3\n", "{done:?}");
    let after = lab.servers[0].passwords();
    assert!(after["a"] != before["a"] && after["b"] == before["b"]);
}

#[tokio::test]
async fn a_wrong_line_keeps_all_others_out() {
    let lab = Lab::start([Script::default()]).await;
    let many: String = (0..=100).map(|n| format!("u{n},SECRET,pump\n")).collect();
    for (list, expected) in [
        (
            "a:SECRET\nSECRET\na:SECRET\n",
            "line 2: there is no `:` between username and password\nline 3: has the",
        ),
        (&many, "line 101: its device would have more than 100 passwords"),
    ] {
        let done = lab.import(list, "").await;
        assert_eq!((done.code, done.out.as_str()), (2, ""), "{done:?}");
        assert!(done.notes.contains("nothing was imported") && done.notes.contains(expected), "{done:?}");
        assert!(!done.notes.contains("SECRET"), "{done:?}");
    }
    assert_eq!(lab.devices(), []);
    let done = lab.ctl("password import {}/list --iterations 1").await;
    assert!(done.code == 2 && done.notes.contains("--iterations"), "{done:?}");
}

#[tokio::test]
async fn an_import_that_fails_can_be_repeated() {
    let lab = Lab::start([Script { refused: "u40", ..Script::default() }]).await;
    let list: String = (0..200).map(|n| format!("u{n}:{PENCIL}\n")).collect();
    let failed = lab.import(&list, "").await;
    let set = lab.devices().len();
    assert!((40..199).contains(&set), "{set} were set");
    assert_eq!((failed.code, failed.out.as_str()), (1, ""), "{failed:?}");
    let expected = format!("{set} of 200 passwords are set, and that of u40 is not: refused: it is a token");
    assert!(
        failed.notes.contains(&expected) && failed.notes.contains("the same command again"),
        "{failed:?}"
    );

    let done = lab.import(&list.replace("u40:", "v40:"), "").await;
    let expected = format!("{} passwords set, {set} usernames left as before; revision 200\n", 200 - set);
    assert_eq!(done.out, expected, "{done:?}");
    let verifiers = lab.servers[0].passwords().into_values().map(|set| set.verifier);
    assert!(verifiers.flatten().all(|verifier: v1::Verifier| verifier.mosquitto.is_some()));
}

#[tokio::test]
async fn a_spreadsheet_is_imported_without_its_titles_and_other_columns() {
    let lab = Lab::start([Script::default()]).await;
    let done = lab.import("Fleet;;\r\nName;Password;Location\r\na;SECRET;hall\r\n", "").await;
    assert!(done.code == 0 && done.notes.contains("--columns username,password,ignore"), "{done:?}");
    assert!(done.notes.contains("Skipped 1 line above"), "{done:?}");
    let ambiguous = lab.import("admin,password\nb,SECRET\n", "").await;
    assert!(ambiguous.code == 2 && ambiguous.notes.contains("--no-header"), "{ambiguous:?}");
    lab.import("admin,password\nb,SECRET\n", "--header").await;
    lab.import("x,root,password\n", "--no-header --columns ignore,username,password").await;
    assert_eq!(lab.devices(), pairs(&[("a", "a"), ("b", "b"), ("root", "root")]));
}
