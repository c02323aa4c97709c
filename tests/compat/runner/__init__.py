"""The program behind `cargo xtask compat`. tests/compat/README.md describes its parts."""
