//! One node of a Rivven cluster. See `rivven-node --help`.

use std::io::Write as _;
use std::process::ExitCode;

use rivven_node::cli::{self, Request};

/// Most allocations of a node are freed by another thread, which is slow with the C library's
/// allocator. See decision 0016.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let help = cli::help(arguments.first().map(String::as_str));
    if arguments
        .first()
        .is_some_and(|first| first == cli::recover::NAME)
    {
        return match cli::recover::parse(arguments.into_iter().skip(1)) {
            Ok(Some(command)) => match cli::recover::run(&command) {
                Ok(text) => print(&text),
                Err(error) => print_error(&error, 1),
            },
            Ok(None) => print(help),
            Err(error) => print_error(&format!("{error}\n\n{help}"), 2),
        };
    }
    match cli::parse(arguments) {
        Ok(Request::Help(text)) => print(text),
        Ok(Request::Raft(command)) => match cli::raft::run(&command) {
            Ok(outcome) if outcome.is_sound => print(&outcome.text),
            Ok(outcome) => {
                print(&outcome.text);
                ExitCode::from(3)
            }
            Err(error) => print_error(&error, 1),
        },
        Ok(Request::Cluster(command)) => match cli::cluster::run(&command) {
            Ok(text) => print(&text),
            Err(error) => print_error(&error, 1),
        },
        Ok(Request::Group(command)) => match cli::group::run(&command) {
            Ok(outcome) => {
                let code = print(&outcome.text);
                let refused = outcome.refused.map(|reason| print_error(&reason, 1));
                refused.unwrap_or(code)
            }
            Err(error) => print_error(&error, 1),
        },
        Ok(Request::Placement(call)) => match cli::placement::run(&call) {
            Ok(text) => print(&text),
            Err(error) => print_error(&error, 1),
        },
        Ok(Request::Version) => print(concat!("rivven-node ", env!("CARGO_PKG_VERSION"), "\n")),
        Ok(Request::Check(path)) => match rivven_node::config::load(&path) {
            Ok(_) => print(&format!("{}: valid\n", path.display())),
            Err(error) => print_error(&error.to_string(), 1),
        },
        Ok(Request::Certs(options)) => match rivven_node::certs::make(&options) {
            Ok(said) => print(&said),
            Err(error) => print_error(&error.to_string(), 1),
        },
        Ok(Request::Log { data_dir, verify }) => match rivven_node::logs::report(&data_dir, verify)
        {
            Ok((text, is_intact)) => {
                let code = print(&text);
                if is_intact { code } else { ExitCode::FAILURE }
            }
            Err(error) => print_error(&error, 1),
        },
        Ok(Request::Run(path)) => match rivven_node::run(&path) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => print_error(&error.to_string(), 1),
        },
        Err(error) => print_error(&format!("{error}\n\n{help}"), 2),
    }
}

fn print(text: &str) -> ExitCode {
    // The reader may close standard output early, which is not an error.
    drop(std::io::stdout().write_all(text.as_bytes()));
    ExitCode::SUCCESS
}

fn print_error(text: &str, code: u8) -> ExitCode {
    drop(writeln!(std::io::stderr(), "rivven-node: {text}"));
    ExitCode::from(code)
}
