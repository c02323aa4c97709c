"""Hours of operation with every feature on. `cargo xtask soak everything` runs it."""
