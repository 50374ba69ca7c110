//! The examples in the help. `tests/end_to_end/help.rs` parses each of them.
use clap::Command;

/// A purpose, and a command line without the program's name. Lines fit a terminal of 80 columns.
type Example = (&'static str, &'static str);

/// The examples of the top level.
const FIRST_STEPS: &[Example] = &[
    ("Save the cluster's first bundle as your context", "context add production administrator.toml"),
    ("Check the cluster", "cluster status"),
    ("Give a device a certificate", "certificate issue thermometer --out thermometer/"),
    ("Cut a device off, and wait until every broker node has done so", "device suspend thermometer"),
    ("Find out why a device is offline", "device diagnose thermometer"),
    ("Show the options and examples of a command", "certificate revoke --help"),
];

/// Each example appears in the help of the command that it runs.
const EXAMPLES: &[Example] = &[
    ("Create a device with a label", "device create pump-7 --label site=north"),
    ("Set one label and remove another", "device label pump-7 site=south --remove line --wait"),
    ("List the devices with a label", "device list --label site=north"),
    (
        "List the devices that went offline at least an hour ago",
        "device list --state active --offline-for 1h",
    ),
    ("Show a device and its credentials", "device show pump-7"),
    ("Find out why a device is offline", "device diagnose pump-7"),
    ("Do the same for an anonymous client", "device diagnose --client-id dashboard"),
    ("Follow a device for ten minutes", "device trace pump-7 --for 10m"),
    ("Follow clients that fail before they authenticate", "device trace --address 192.0.2.0/24"),
    ("Find the clients that reconnect most often", "device top --by reconnects"),
    ("List the findings of one tenant", "device findings --tenant acme"),
    ("Count the sessions that would be cut", "device suspend pump-7 --dry-run"),
    ("Suspend a device, and wait until every broker node has cut it off", "device suspend pump-7"),
    ("Suspend a whole site", "device suspend --label site=north"),
    ("Accept a suspended device again", "device reactivate pump-7 --wait"),
    ("Lift only what one suspension has made", "device reactivate --undo 812 --wait"),
    ("Revoke a stolen device", "device revoke pump-7 --reason key-compromise"),
    ("Delete a device", "device delete pump-7"),
    ("Write cert.pem, chain.pem and key.pem to a directory", "certificate issue pump-7 --out pump-7/"),
    ("Choose the lifetime", "certificate issue pump-7 --ttl 90d --out pump-7/"),
    ("Certify a key that stays on the device", "certificate sign pump-7 --csr pump-7.csr --out pump-7/"),
    ("Check a bundle before you import it", "certificate import fleet.pem --dry-run"),
    (
        "Name the devices after a field of their certificates",
        "certificate import fleet.pem --device-name 'meter-${cn}'",
    ),
    ("Register a manufacturer's certificate", "certificate register pump-7 pump-7.pem"),
    ("List the certificates that await approval", "certificate approve --all --dry-run"),
    ("Approve one device", "certificate approve --device pump-7 --wait"),
    ("Approve all new devices of an authority", "certificate approve --authority factory"),
    ("List the certificates of a device", "certificate list --device pump-7"),
    ("List the certificates that expire soon", "certificate list --expires-within 30d"),
    ("Show the certificate that `certificate issue` wrote to a directory", "certificate show pump-7/"),
    ("Explain each certificate of a device", "certificate explain --device pump-7"),
    ("Suspend one certificate", "certificate suspend pump-7/"),
    ("Suspend the credentials of all devices with a label", "certificate suspend --label site=north"),
    ("Undo the suspension of revision 812", "certificate reactivate --undo 812 --wait"),
    (
        "Revoke one certificate, by its file or directory",
        "certificate revoke pump-7/ --reason key-compromise",
    ),
    ("Revoke all certificates of a device, but keep the device", "certificate revoke --device pump-7"),
    (
        "Revoke a certificate by serial number, even if it has never connected",
        "certificate revoke --issuer ca.pem --serial 0x3fa910",
    ),
    ("Check a list before you revoke its entries", "certificate revoke --from stolen.csv --dry-run"),
    ("Prompt for a password", "password set kiosk-4 --device kiosk-4"),
    ("Read the password from a file", "password set kiosk-4 --device kiosk-4 --password-file secret.txt"),
    ("Check a list before you import it", "password import passwords.txt --dry-run"),
    ("Revoke a leaked password", "password revoke kiosk-4"),
    ("Create a token that expires", "token create meter-9 --until 90d"),
    ("Revoke all tokens of a device, but keep the device", "token revoke --device meter-9"),
    (
        "Accept the JWTs of an identity provider",
        "jwt trust sso --issuer https://sso.example.com \\\n    --audience mqtt --jwks-url https://sso.example.com/jwks",
    ),
    ("Find out why a JWT is rejected", "jwt check token.jwt"),
    ("Print the differences between a file and the cluster", "apply revoq.toml --dry-run"),
    ("Apply a file, and remove what it omits", "apply revoq.toml --prune"),
    ("Write the configuration to a file", "export --out revoq.toml"),
    ("Let devices renew their certificates", "renewal enable --ttl 90d"),
    ("Let a new device obtain its first certificate", "renewal token create pump-7"),
    ("Create an authority that is valid for five years", "authority create factory --ttl 5y"),
    (
        "Accept a manufacturer's devices when they first connect",
        "authority trust factory --certificate ca.pem \\\n    --registration on-first-use",
    ),
    ("Hold new devices until you run `certificate approve`", "authority registration factory on-approval"),
    ("Save an authority's certificate", "authority root devices --out ca.pem"),
    ("Follow a CA's revocation list", "crl follow factory http://pki.example.com/factory.crl"),
    ("Import a revocation list from a file", "crl import factory factory.crl"),
    ("List the clients that a policy would cut off", "policy apply sensors sensors.policy --all --dry-run"),
    ("Restrict each device to its own topics", "policy apply own-topics --wait"),
    ("Apply a policy file to the devices with a label", "policy apply pumps pumps.txt --label kind=pump"),
    ("Attach a policy to one device", "policy attach services --device dashboard"),
    ("Check whether a device may publish to a topic", "policy test pump-7 publish pumps/pump-7/state"),
    ("Give each device its own copy of a topic", "topic-map set 'meters/self/#' 'meters/${device}/#'"),
    ("Create a tenant", "tenant create acme"),
    ("Compare a tenant's usage with its quotas", "tenant usage acme"),
    ("List the live sessions of a device", "session list --device pump-7"),
    ("Show an offline client's subscriptions and queued messages", "session show pump-7"),
    ("Find out why clients are rejected", "session refused"),
    ("Make a client reconnect", "session disconnect --client-id pump-7"),
    ("Print the messages of a device", "message follow pump-7"),
    (
        "Print the messages that match a topic filter",
        "message follow --filter 'site/+/temperature' --for 30s",
    ),
    ("Publish a message", "message publish pump-7/valve open --qos 1"),
    (
        "Send a command, and print the reply",
        "message publish devices/pump-7/command status --qos 1 --wait 10s",
    ),
    ("Find out who would receive a message", "message subscribers site/7/valve"),
    ("List the retained messages that match a topic filter", "retained list 'site/+/state'"),
    ("Check what a topic filter would delete", "retained delete 'site/old/#' --dry-run"),
    (
        "Check a mosquitto configuration before you import it",
        "import mosquitto /etc/mosquitto/mosquitto.conf --dry-run",
    ),
    (
        "Send messages to an HTTP endpoint",
        "webhook create telemetry --filter 'sensors/#' \\\n    --url https://ingest.example.com/revoq",
    ),
    (
        "Exchange messages with another broker",
        "bridge create plant --url mqtts://plant.example.com \\\n    --ca plant-ca.pem --out 'commands/#' --in 'sensors/#'",
    ),
    ("Check the cluster from a script", "cluster status --output json"),
    ("Create a token for one broker node", "cluster join --kind broker"),
    ("Write one backup", "cluster backup revoq.backup"),
    ("Keep a week of daily backups, when run regularly", "cluster backup --keep 7 --every 24h /backup/revoq"),
    ("Wait for an earlier change", "cluster fence 52"),
    ("Move the clients off a broker node", "node drain broker-3 --duration 5m --wait"),
    ("Show all settings", "setting get"),
    ("Reject clients without a credential", "setting set anonymous refuse"),
    (
        "After that, accept passwords and tokens without a certificate",
        "setting set client_certificate optional --wait",
    ),
    ("List the latest changes", "audit list --limit 20"),
    ("Give a colleague access", "administrator issue alice --role operator --out alice.toml"),
    ("Create a token for a script", "api-token create ci --role operator --ttl 90d"),
    ("Save a bundle as the current context", "context add production administrator.toml --use"),
    ("Switch to another cluster", "context use staging"),
];

/// Adds the examples of `command`, whose words are `path`, and of the commands below it.
pub(super) fn add(command: Command, path: &str) -> Command {
    let runs_it = |(_, line): &&Example| {
        line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    let examples: Vec<&Example> = match path {
        "" => FIRST_STEPS.iter().collect(),
        _ if command.has_subcommands() => Vec::new(),
        _ => EXAMPLES.iter().filter(runs_it).collect(),
    };
    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        add(subcommand, path.trim_start())
    });
    if examples.is_empty() {
        return command;
    }
    let examples: Vec<_> =
        examples.iter().map(|(purpose, line)| format!("  # {purpose}\n  revoqctl {line}")).collect();
    let before = command.get_after_help().map_or_else(String::new, |text| format!("{text}\n\n"));
    let header = *command.get_styles().get_header();
    command.after_help(format!("{before}{header}Examples:{header:#}\n{}", examples.join("\n\n")))
}
