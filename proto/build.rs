//! Compiles the `.proto` files with `protox`, so that `protoc` is not needed.
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use tonic_prost_build::Builder;

/// A message of release 0.5.0 numbers its later fields from here.
const FIRST_LATER_FIELD: i32 = 1_000;

/// The messages that have later fields, and the messages and services through which our processes exchange them.
const GROWN: [&str; 27] = [
    "ClientEvent",
    "ClientProblem",
    "ClientReport",
    "DevicePresence",
    "Diagnosis",
    "Diagnostics",
    "Finding",
    "Inquiries",
    "Inquiry",
    "InquiryReply",
    "JwtLogin",
    "JwtLoginResponse",
    "KeyInventory",
    "Keys",
    "LastDisconnect",
    "ListFindingsResponse",
    "ListPresenceResponse",
    "ListRefusalsResponse",
    "LookUpResponse",
    "LookupResult",
    "LookupResults",
    "Lookups",
    "PeerKeys",
    "RecordUsageResponse",
    "Refusal",
    "Sessions",
    "ShowKeysResponse",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "types",
        "topics",
        "publishing",
        "roles",
        "node",
        "mesh",
        "messages",
        "overload",
        "tunnels",
        "replica",
        "admin",
        "nodes",
        "crls",
        "jwts",
        "keys",
        "kept_responses",
        "session_pages",
        "issuing",
        "bulk",
        "certificate_imports",
        "expiry",
        "cluster_authority",
        "audit_retention",
        "renewal",
        "jwt_login",
        "lookups",
        "backup",
        "sso",
        "segments",
        "recovery",
        "upgrades",
        "webhooks",
        "publishers",
        "bridges",
        "forwarding",
        "configuration",
        "archiving",
        "diagnostics",
        "inquiries",
        "notices",
        "usage",
        "suspensions",
    ]
    .map(|f| format!("revoq/v1/{f}.proto"));
    let set = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&set))?;
    generate(tonic_prost_build::configure(), released(set.clone()), &out)?;
    let (builder, set) = current(set);
    generate(builder, set, &out.join("current"))?;
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}

/// Prepares the module `v1`.
fn released(mut set: FileDescriptorSet) -> FileDescriptorSet {
    for message in set.file.iter_mut().flat_map(|file| &mut file.message_type) {
        message.field.retain(|field| field.number() < FIRST_LATER_FIELD);
    }
    set
}

/// Prepares the module `current`, which takes everything except [`GROWN`] from `v1`.
fn current(mut set: FileDescriptorSet) -> (Builder, FileDescriptorSet) {
    let mut builder = tonic_prost_build::configure();
    for file in &mut set.file {
        file.source_code_info = None;
        file.service.retain(|service| GROWN.contains(&service.name()));
        let names = file
            .message_type
            .iter()
            .map(DescriptorProto::name)
            .chain(file.enum_type.iter().map(EnumDescriptorProto::name));
        for name in names.filter(|name| !GROWN.contains(name)) {
            builder = builder.extern_path(format!(".revoq.v1.{name}"), format!("crate::v1::{name}"));
        }
    }
    (builder, set)
}

fn generate(builder: Builder, set: FileDescriptorSet, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let has_grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    std::fs::create_dir_all(out)?;
    builder
        .out_dir(out)
        .build_client(has_grpc)
        .build_server(has_grpc)
        .bytes(".revoq.v1")
        .btree_map(".revoq.v1.Cause")
        .type_attribute(".revoq.v1.Cause", "#[derive(Eq)]")
        .codec_path("crate::codec::Codec")
        .compile_fds(set)?;
    if has_grpc {
        let generated = out.join("revoq.v1.rs");
        std::fs::write(&generated, erase_unary_calls(std::fs::read_to_string(&generated)?)?)?;
    }
    Ok(())
}

/// Routes the unary methods through `src/unary.rs`, for which tonic's generator has no option.
///
/// If another version of tonic generates other code, that code still works, and the module is reported as unused.
fn erase_unary_calls(mut code: String) -> Result<String, regex::Error> {
    let client = (
        r"let codec = [^;]+;([^{}]+)self\.inner\.unary\(req, path, codec\)\.await",
        "$1 let req = crate::unary::erase_request(req);
         crate::unary::decode_response(self.inner.unary(req, path, crate::unary::ErasedCodec).await)",
    );
    let server = (
        r"(?x) let\ fut\ =\ async\ move\ \{ [\ \n]+
            let\ method\ =\ ([^;]+); [\ \n]+
            let\ codec\ =\ [^;]+; [\ \n]+
            let\ mut\ grpc\ =\ ([^;]+); [\ \n]+
            let\ res\ =\ grpc\.unary\([^}]+\}; [\ \n]+
            Box::pin\(fut\)",
        "let codec = crate::unary::ErasedCodec;
         crate::unary::serve($2, crate::unary::ErasedMethod::new($1), req)",
    );
    for (pattern, replacement) in [client, server] {
        code = regex::Regex::new(pattern)?.replace_all(&code, replacement).into_owned();
    }
    Ok(code)
}
