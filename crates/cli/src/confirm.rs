//! The question before a destructive change.

use std::io::IsTerminal as _;

use super::console::Console;
use super::failure::Failure;

/// The flag that answers the question.
#[derive(Debug, Clone, Copy, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Confirm {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Confirm {
    /// Whether a person will be asked. Some commands ask only then, because scripts have always run
    /// them without `--yes`.
    pub(crate) fn asks(self) -> bool {
        !self.yes && std::io::stdin().is_terminal()
    }

    /// Asks `question`, unless `--yes` was given. Without a terminal, it refuses with `effect`.
    pub(crate) fn require(
        self,
        console: Console,
        question: &str,
        effect: &str,
    ) -> Result<(), Failure> {
        match (self.yes, self.asks()) {
            (true, _) => Ok(()),
            (false, true) => ask(console, question),
            (false, false) => Err(Failure::BadInput(format!("{effect}; confirm with --yes"))),
        }
    }
}

/// Fails unless the person at the terminal agrees.
pub(crate) fn ask(console: Console, question: &str) -> Result<(), Failure> {
    console.note(&format!("{question} [y/N]"));
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok();
    if is_read && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::Failed("nothing was changed".to_owned()))
}
