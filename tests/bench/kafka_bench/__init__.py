"""The program behind `cargo xtask bench kafka`. See docs/internals/benchmarks/method.md."""
