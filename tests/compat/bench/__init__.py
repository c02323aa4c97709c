"""The program behind `cargo xtask bench kafka`. docs/benchmarks.md describes its method."""
