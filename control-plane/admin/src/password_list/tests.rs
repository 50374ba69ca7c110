use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

/// Parses a list, and formats each entry as `username password device`. A hash appears as `(hash)`.
fn read(text: &str) -> Result<Vec<String>, String> {
    read_with(text, &PasswordListOptions::default())
}

fn read_with(text: &str, options: &PasswordListOptions<'_>) -> Result<Vec<String>, String> {
    let list = PasswordList::parse(text, options).map_err(|problems| problems.to_string())?;
    let shown = |entry: &PasswordListEntry| {
        let password = match &entry.secret {
            PasswordOrHash::Password(password) => password,
            PasswordOrHash::Hash(_) => "(hash)",
        };
        format!("{} {password} {}", entry.username, entry.device)
    };
    Ok(list.entries.iter().map(shown).collect())
}

#[test]
fn every_supported_format_parses() {
    let hash = format!("$6$c2FsdA==${}==", "A".repeat(86));
    let argon2 = format!("$argon2id$v=19$m=47104,t=1,p=1${0}${0}", "A".repeat(86));
    for (text, expected) in [
        ("kiosk-4:secret", &["kiosk-4 secret kiosk-4"][..]),
        ("a:1\n\n# b:2\n \t\nc:3\n", &["a 1 a", "c 3 c"]),
        ("a:x:y\nb::\n", &["a x:y a", "b : b"]),
        ("a: x \nb:\"x\"\n", &["a  x  a", "b \"x\" b"]),
        ("sep=,\na,1\nb,2", &["a 1 a", "b 2 b"]),
        ("a;1;pump\nb;2;\nc;3\n;;\n", &["a 1 pump", "b 2 b", "c 3 c"]),
        ("a;1;\nb;2;pump\n", &["a 1 a", "b 2 pump"]),
        ("a\t1\t\nb\t x:,;\t pump ", &["a 1 a", "b  x:,; pump"]),
        ("\"a\",\"x,\"\"y\"\"\"\nb,x\"y", &["a x,\"y\" a", "b x\"y b"]),
        ("\"a\",\"x:y\"\n\"b\",\"x:y\"\n", &["a x:y a", "b x:y b"]),
        ("a:x,y\nb:x;y\n", &["a x,y a", "b x;y b"]),
        ("username:password\na:1,\n", &["a 1, a"]),
        ("\nUser Name;Password;Device;\nA:B;1;pump;\n", &["A:B 1 pump"]),
        ("device,username,password\npump,a,1\n,b,2", &["a 1 pump", "b 2 b"]),
        ("username,password\nuser,password\n", &["user password user"]),
        (&format!("a:{hash}\nb:2\n"), &["a (hash) a", "b 2 b"]),
        (&format!("Jörg M:{argon2}\n"), &["Jörg M (hash) Jörg M"]),
        (&format!("a/b;{argon2};pump\n"), &["a/b (hash) pump"]),
        (&format!("a,\"{argon2}\",pump\n"), &["a (hash) pump"]),
        (&format!("a,{hash},pump\n"), &["a (hash) pump"]),
    ] {
        assert_eq!(read(text).expect(text), expected, "{text:?}");
    }
}

#[test]
fn errors_give_the_line_number_but_no_content() {
    for (text, expected) in [
        ("", "line 1: the file has no usernames"),
        ("# nothing\n", "line 1: the file has no usernames"),
        ("SECRET", "line 1: no separator between username and password"),
        ("a:1\nSECRET\nc:3", "line 2: there is no `:` between"),
        ("a\t1\nb\t2\nSECRET", "line 3: there is no tab between"),
        ("a:SEC,RET", "line 1: `,` and `:` could each be the separator"),
        ("a,1\nb,SEC,RET", "line 2: there are more columns than expected"),
        ("a,1\nb,\"SECRET", "line 2: a field has no closing quote"),
        ("a,1\nb,\"SEC\"RET", "line 2: a field has text after its closing quote"),
        ("a:1\nb:", "line 2: the password is not valid: it must have 1 to 256"),
        ("a:1\nb:SECRET\u{7}", "line 2: the password is not valid: it contains characters"),
        ("a:1\nSECRET\u{200b}SECRET:2", "line 2: the username is not valid: 1 to 128"),
        ("a,1,pump\nb,2,SECRET/", "line 2: the device is not valid: 1 to 128"),
        ("SECRET:1\nb:2\n\nSECRET:3", "line 4: repeats the username of line 1"),
        ("a:1\nb:$7$SECRET", "line 2: the hash is malformed"),
        ("a:1\nb:$5$12$SECRET", "line 2: unsupported password hash"),
        ("user_id,password_hash,salt\na,SECRET,SECRET", "line 2: unsupported password hash"),
        ("username,user,password\n", "line 1: more than one column could be the username"),
        ("device,name,password\n", "line 1: more than one column could be the username"),
        ("username,password,salt\na,SECRET,SECRET", "line 2: unsupported password hash"),
        ("username,password,note\na,SECRET,SECRET,", "line 2: there are more columns than expected"),
        ("a,SECRET,pump,note", "line 1: there are more columns than expected"),
        ("Exported,today\nusername,password\na,SECRET", "line 2: this looks like a header"),
        ("username:password:device\na:1:pump", "line 1: with `:` as the separator"),
        ("username,password\n", "line 1: the file has no usernames"),
    ] {
        let problems = read(text).expect_err(text);
        assert!(problems.starts_with(expected) && !problems.contains("SECRET"), "{text:?}: {problems}");
    }
}

#[test]
fn column_titles_never_become_a_login() {
    for header in [
        "device,password",
        "Name;Password",
        "name:password",
        "Device ID\tMQTT Password",
        "\"Login\",\"Password (plain text)\"",
        "clientId,clientSecret",
        "serial_number,pwd",
        "Sensor Name,PW",
        "Benutzername;Kennwort",
        "Nom d'utilisateur;Mot de passe",
        "USERNAME ,PASSWORD ",
        "Report,\n,\nusername,password",
    ] {
        let separator = header.chars().find(|c| fields::SEPARATORS.contains(c)).expect("a separator");
        assert_eq!(read(&format!("{header}\na{separator}1\n")).expect(header), ["a 1 a"], "{header}");
    }
}

#[test]
fn other_columns_are_ignored() {
    for (text, expected) in [
        ("Name;Password;Location;Serial\na;1;hall;7", &["a 1 a"][..]),
        ("id,name,username,password,device\n7,Main pump,a,1,pump", &["a 1 pump"]),
        ("Location;Password;Name\nhall;1;a", &["a 1 a"]),
        ("```csv\nname,password\na,1\n```\n", &["a 1 a"]),
        ("name,password,device\na,1,pump", &["a 1 pump"]),
        (",username,password\n0,a,1", &["a 1 a"]),
        ("#,username,password\n1,a,x\n2,b,y", &["a x a", "b y b"]),
        ("# device, username, password\npump,a,1", &["a 1 pump"]),
        ("device,password,note\na,1,\"two\n\nlines\"\nb,2,", &["a 1 a", "b 2 b"]),
        ("username, password, note\na, 1, x\nb, \" 2,\", y", &["a 1 a", "b  2, b"]),
        ("device,password\na,1\ndevice,password\nb,2", &["a 1 a", "b 2 b"]),
    ] {
        assert_eq!(read(text).expect(text), expected, "{text:?}");
    }
}

#[test]
fn denied_logins_are_left_out() {
    for text in [
        "username,password,status\na,1,active\nb,2,Disabled\n",
        "Is Active;user;password;deleted_at\n1;a;1;\n1;b;2;2026-01-05\n",
        "[{\"user_id\": \"a\", \"password\": \"1\"},\n\n{\"user_id\": \"b\", \"password\": \"2\", \"disabled\": true}]",
        "[{\"user_id\": \"a\", \"password\": \"1\"},\n\n{\"user_id\": \"b\", \"password\": \"2\", \"enabled\": false}]",
    ] {
        let list = PasswordList::parse(text, &PasswordListOptions::default()).expect(text);
        assert_eq!(list.denied, [(3, "b".parse().expect("a username"))], "{text}");
        assert_eq!(read(text).expect(text), ["a 1 a"]);
    }
    for (text, expected) in [
        ("username,password,Login State\na,SECRET,Locked", "line 2: an ignored field says `locked`"),
        (r#"{"user": "a", "password": "SECRET", "access": "disabled"}"#, "line 1: an ignored field says"),
        ("username,password,state\na,1,SECRET", "line 2: the status is not understood"),
        (r#"{"user": "a", "password": "1", "status": ["SECRET"]}"#, "line 1: the status is not understood"),
        ("{\"data\": \"SECRET\", \"meta\": \"SECRET\"}", "line 1: expected JSON objects"),
    ] {
        let problems = read(text).expect_err(text);
        assert!(problems.starts_with(expected) && !problems.contains("SECRET"), "{problems}");
    }
}

#[test]
fn a_flag_is_needed_only_for_an_ambiguous_first_row() {
    let with =
        |has_header| PasswordListOptions { has_header: Some(has_header), ..PasswordListOptions::default() };
    for first in [
        "admin,password",
        "Standort,Passwort",
        "Login,Geheimwort",
        "gateway,secret",
        "Column1,Column2",
        "Unit,Code",
    ] {
        let text = format!("{first}\na,1\n");
        assert!(read(&text).expect_err(first).ends_with("give --header or --no-header"), "{first}");
        assert_eq!(read_with(&text, &with(true)).expect(first), ["a 1 a"]);
        assert_eq!(read_with(&text, &with(false)).expect(first).len(), 2);
    }
    for login in
        ["pump-1,password", "alice,secret", "user,hunter2", "user,pass!", "user:pencil", "k-4,secret,device"]
    {
        assert_eq!(read(login).expect(login).len(), 1, "{login}");
    }
    assert_eq!(read("a:1\nuser:pass").expect("mosquitto's format").len(), 2);
}

#[test]
fn columns_can_be_given() {
    use ColumnRole::{Device, Ignore, Password, Username};
    let with = |columns| PasswordListOptions { columns, ..PasswordListOptions::default() };
    assert_eq!(
        read_with("7,1,a,pump", &with(&[Ignore, Password, Username, Device])).expect("a list"),
        ["a 1 pump"]
    );
    let text = "device,name,password\npump,a,1";
    assert_eq!(read_with(text, &with(&[Device, Username, Password])).expect("a list"), ["a 1 pump"]);
    assert!(read_with(text, &with(&[Username, Device])).expect_err("no password").contains("--columns must"));
}

#[test]
fn all_invalid_lines_are_counted_and_twenty_are_shown() {
    let text: String =
        (1..=30).map(|n| if n < 5 { format!("u{n}:x\n") } else { "u:\n".to_owned() }).collect();
    let problems = read(&text).expect_err("26 are wrong");
    assert_eq!(problems.lines().count(), 21);
    assert!(problems.starts_with("line 5: ") && problems.ends_with("\nand 6 more"), "{problems}");
}

fn with_prefix(prefix: &DeviceName) -> PasswordListOptions<'_> {
    PasswordListOptions { device_prefix: Some(prefix), ..PasswordListOptions::default() }
}

#[test]
fn the_device_may_have_a_prefix() {
    let prefix = "site-".parse().expect("a name");
    let list = PasswordList::parse("_4,x,\n5,x,pump", &with_prefix(&prefix)).expect("a list");
    let devices: Vec<&str> = list.entries.iter().map(|entry| entry.device.as_str()).collect();
    assert_eq!(devices, ["site-_4", "pump"]);
    let long = "x".repeat(127).parse().expect("a name");
    let problems = PasswordList::parse("a:1\nbc:2", &with_prefix(&long)).expect_err("too long").to_string();
    assert!(problems.starts_with("line 2: the username does not form a valid device name"), "{problems}");
}

#[test]
fn lists_over_the_line_limit_are_rejected() {
    let problems = read(&"a:1\n".repeat(LINES_MAX + 1)).expect_err("too long");
    assert_eq!(problems, "line 1000001: a list has at most 1000000 lines: split the file");
}

/// Quotes a field as spreadsheets do.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// Generates arbitrary text, half of which resembles a list.
fn text() -> impl Strategy<Value = String> {
    let lines = |separator: char| {
        let line =
            ("[a-z]{2}", "[ -~é\"]{1,9}").prop_map(move |(name, rest)| format!("{name}{separator}{rest}\n"));
        vec(line, 1..5).prop_map(|lines| lines.concat())
    };
    prop_oneof!["[a-c\"$#:,;\t\n\\PC]{0,40}", select(&[':', ',', ';', '\t'][..]).prop_flat_map(lines)]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2_000) })]

    /// Any list that parses survives a round trip through a spreadsheet's CSV format.
    #[test]
    fn parsed_lists_round_trip_through_csv(text in text()) {
        let Ok(list) = PasswordList::parse(&text, &PasswordListOptions::default()) else { return Ok(()) };
        let mut again = "username,password,device\n".to_owned();
        for entry in &list.entries {
            let PasswordOrHash::Password(password) = &entry.secret else { continue };
            let fields = [entry.username.as_str(), password, entry.device.as_str()].map(quoted);
            again.push_str(&(fields.join(",") + "\n"));
        }
        let again = PasswordList::parse(&again, &PasswordListOptions::default()).expect("it is well-formed");
        let parts = |list: PasswordList| {
            let parts = |entry: PasswordListEntry| (entry.username, entry.device, entry.secret);
            list.entries.into_iter().map(parts).collect::<Vec<_>>()
        };
        prop_assert_eq!(parts(list), parts(again));
    }
}
