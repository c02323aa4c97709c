//! Reloading certificates while the node runs.

use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use rivven_core_types::{NodeName, Unpoisoned};

use super::bundle::TlsBundle;
use super::config::TlsConfig;
use super::pem_files::FileStamp;
use crate::error::TransportError;

/// The current certificates, and the configuration to reload them from.
pub(crate) struct Reloader {
    config: TlsConfig,
    node: NodeName,
    current: ArcSwap<TlsBundle>,
    /// The state of the files that are in use. `None` after a refusal, so that they are tried again.
    stamp: Mutex<Option<FileStamp>>,
}

impl Reloader {
    pub(crate) fn start(config: TlsConfig, node: NodeName) -> Result<Self, TransportError> {
        let stamp = Mutex::new(Some(stamp(&config)));
        let bundle = TlsBundle::load(&config, &node)?;
        Ok(Self {
            config,
            node,
            current: ArcSwap::from_pointee(bundle),
            stamp,
        })
    }

    pub(crate) fn current(&self) -> Arc<TlsBundle> {
        self.current.load_full()
    }

    /// Reloads the files and replaces all certificates atomically. If any file is invalid, the old
    /// certificates stay in use.
    pub(crate) fn reload(&self) -> Result<(), TransportError> {
        let mut in_use = self.stamp.lock().unpoisoned();
        let seen = stamp(&self.config);
        *in_use = None;
        let bundle = TlsBundle::load(&self.config, &self.node)?;
        self.current.store(Arc::new(bundle));
        *in_use = Some(seen);
        Ok(())
    }

    /// Whether a file has changed since it was last read, or was refused then.
    pub(crate) fn is_stale(&self) -> bool {
        let is_watched = self.config.supplied.is_none();
        is_watched && *self.stamp.lock().unpoisoned() != Some(stamp(&self.config))
    }
}

fn stamp(config: &TlsConfig) -> FileStamp {
    FileStamp::of(
        config
            .tls_files()
            .into_iter()
            .flat_map(|files| files.paths()),
    )
}
