//! Staged faults, as `status`, the page and the alerts report them.
