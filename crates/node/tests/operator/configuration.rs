//! Configuration from files, variables and flags.
