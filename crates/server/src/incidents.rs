//! Where all parts of the node report what goes wrong, for `status`.

use std::sync::LazyLock;

use rivven_health::Incidents;

/// Like the subscriber of the log, this exists once per process.
pub(crate) static INCIDENTS: LazyLock<Incidents> = LazyLock::new(Incidents::default);
