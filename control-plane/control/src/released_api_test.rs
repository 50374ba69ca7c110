//! Programs that embed a replica must keep compiling.

use std::time::Duration;

use crate::{
    Args, Config, Error, Join, KeyEncryptionKey, Limits, NodeKind, Replica, Seal, Timings, fresh_ticket_keys,
    open_ticket_keys,
};

#[expect(dead_code, reason = "it only has to compile")]
async fn configure_start_and_stop(args: &Args) -> Result<(), Error> {
    let first = Replica::start(Config::load(args)?).await?;
    let token = first.create_join_token(NodeKind::Replica, Some(1), Duration::from_secs(60)).await?;
    let config = Config {
        join: Some(Join { token, endpoints: Vec::new() }),
        timings: Timings { drain: Duration::ZERO, ..Timings::default() },
        limits: Limits { connections: 10, ..Limits::default() },
        ..Config::new("second", "data")
    };
    config.check()?;
    Replica::start(config).await?.shutdown().await;
    first.shutdown().await;
    Ok(())
}

#[test]
fn sealing_errors_convert_to_the_error_of_this_crate() -> Result<(), Error> {
    let key = KeyEncryptionKey::generate()?;
    assert_eq!(open_ticket_keys(&key, &fresh_ticket_keys(&key, None)?)?.keys.len(), 1);
    assert!(matches!(key.open(b"not sealed").map_err(Error::from), Err(Error::Sealed)));
    Ok(())
}
