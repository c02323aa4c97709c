//! One node of a Rivven cluster. See `rivven-node --help`.

use std::process::ExitCode;

/// Most allocations of a node are freed by another thread, which is slow with the C library's
/// allocator. See decision 0016.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rivven_node::cli::main(std::env::args_os().skip(1))
}
