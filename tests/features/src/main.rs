//! Cargo needs a target in each package. Only this package's manifest matters.

fn main() {}
