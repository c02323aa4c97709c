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
                Ok(text) => say(&text),
                Err(error) => complain(&error, 1),
            },
            Ok(None) => say(help),
            Err(error) => complain(&format!("{error}\n\n{help}"), 2),
        };
    }
    match cli::parse(arguments) {
        Ok(Request::Help(text)) => say(text),
        Ok(Request::Raft(command)) => match cli::raft::run(&command) {
            Ok(outcome) if outcome.is_sound => say(&outcome.text),
            Ok(outcome) => {
                say(&outcome.text);
                ExitCode::from(3)
            }
            Err(error) => complain(&error, 1),
        },
        Ok(Request::Cluster(command)) => match cli::cluster::run(&command) {
            Ok(text) => say(&text),
            Err(error) => complain(&error, 1),
        },
        Ok(Request::Group(command)) => match cli::group::run(&command) {
            Ok(outcome) => {
                let code = say(&outcome.text);
                let refused = outcome.refused.map(|reason| complain(&reason, 1));
                refused.unwrap_or(code)
            }
            Err(error) => complain(&error, 1),
        },
        Ok(Request::Placement(call)) => match cli::placement::run(&call) {
            Ok(text) => say(&text),
            Err(error) => complain(&error, 1),
        },
        Ok(Request::Version) => say(concat!("rivven-node ", env!("CARGO_PKG_VERSION"), "\n")),
        Ok(Request::Check(path)) => match rivven_node::config::load(&path) {
            Ok(_) => say(&format!("{}: valid\n", path.display())),
            Err(error) => complain(&error.to_string(), 1),
        },
        Ok(Request::Certs(options)) => match rivven_node::certs::make(&options) {
            Ok(said) => say(&said),
            Err(error) => complain(&error.to_string(), 1),
        },
        Ok(Request::Log { data_dir, verify }) => match rivven_node::logs::report(&data_dir, verify)
        {
            Ok((text, sound)) => {
                let code = say(&text);
                if sound { code } else { ExitCode::FAILURE }
            }
            Err(error) => complain(&error, 1),
        },
        Ok(Request::Run(path)) => match rivven_node::run(&path) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => complain(&error.to_string(), 1),
        },
        Err(error) => complain(&format!("{error}\n\n{help}"), 2),
    }
}

fn say(text: &str) -> ExitCode {
    // The reader may close standard output early, which is not an error.
    drop(std::io::stdout().write_all(text.as_bytes()));
    ExitCode::SUCCESS
}

fn complain(text: &str, code: u8) -> ExitCode {
    drop(writeln!(std::io::stderr(), "rivven-node: {text}"));
    ExitCode::from(code)
}
