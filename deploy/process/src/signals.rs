//! Signal handling that all servers share.

use std::io;

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// Keeps SIGHUP from ending the process. Call it first in `main`, outside any runtime. Tasks can still listen for
/// the signal.
///
/// # Errors
/// Fails if the process cannot open more files.
pub fn survive_hangups() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    // tokio never removes a handler, so this one outlives the runtime.
    signal(SignalKind::hangup()).map(drop)
}
