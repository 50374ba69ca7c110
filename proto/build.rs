//! Compiles the `.proto` files with `protox`, so that `protoc` is not needed.
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "types",
        "topics",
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
        "issuing",
        "bulk",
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
        "archiving",
    ]
    .map(|f| format!("revoq/v1/{f}.proto"));
    let set = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&set))?;
    let has_grpc = std::env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .build_client(has_grpc)
        .build_server(has_grpc)
        .bytes(".revoq.v1")
        .codec_path("crate::codec::Codec")
        .compile_fds(set)?;
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}
