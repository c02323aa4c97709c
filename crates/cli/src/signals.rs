//! Lets a command end in order at a signal.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// Sets `flag` at the first SIGINT or SIGTERM, so that a member can commit and leave its group.
/// A second one ends the process.
pub(crate) fn watch(flag: Arc<AtomicBool>) -> Result<(), Failure> {
    let start = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_io().build()?;
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
        let [interrupt, terminate] = runtime.block_on(async { kinds.map(signal) });
        let (mut interrupt, mut terminate) = (interrupt?, terminate?);
        std::thread::Builder::new().spawn(move || {
            let mut next =
                async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
            runtime.block_on(next());
            flag.store(true, Ordering::Relaxed);
            runtime.block_on(next());
            std::process::exit(1);
        })
    };
    let failed = |error: io::Error| Failure::Failed(format!("cannot handle signals: {error}"));
    start().map(drop).map_err(failed)
}
