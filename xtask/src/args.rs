//! The arguments after a command's name.

use crate::Failure;

/// The arguments of one command.
#[derive(Debug, Default)]
pub(crate) struct Args {
    pub(crate) help: bool,
    pub(crate) json: bool,
    /// All other arguments, in order.
    pub(crate) rest: Vec<String>,
}

impl Args {
    /// Extracts `--help` and `--json`. If the command forwards its arguments, only a leading
    /// `--help` is recognised.
    pub(crate) fn new(words: Vec<String>, passes_on: bool) -> Self {
        let is_help = |word: &String| matches!(word.as_str(), "--help" | "-h");
        if passes_on {
            return Self {
                help: words.first().is_some_and(is_help),
                json: false,
                rest: words,
            };
        }
        Self {
            help: words.iter().any(is_help),
            json: words.iter().any(|word| word == "--json"),
            rest: words
                .into_iter()
                .filter(|word| word != "--json" && !is_help(word))
                .collect(),
        }
    }

    /// The arguments in `words`, separated by spaces.
    pub(crate) fn of(words: &str) -> Self {
        Self::new(words.split_whitespace().map(str::to_owned).collect(), true)
    }

    /// Separates the values of `-p` and `--package` from the other arguments. Words after `--` belong
    /// to another program and stay.
    pub(crate) fn split_packages(&self) -> Result<(Vec<&str>, Self), Failure> {
        let (mut packages, mut others) = (Vec::new(), Self::default());
        let mut words = self.rest.iter();
        while let Some(word) = words.next() {
            if matches!(word.as_str(), "-p" | "--package") {
                let missing = || Failure::new(format!("{word} takes the name of a crate"));
                packages.push(words.next().ok_or_else(missing)?.as_str());
            } else if let Some(name) = word.strip_prefix("--package=") {
                packages.push(name);
            } else {
                others.rest.push(word.clone());
                if word == "--" {
                    others.rest.extend(words.by_ref().cloned());
                }
            }
        }
        Ok((packages, others))
    }

    /// For commands that take no more arguments.
    pub(crate) fn expect_none(&self) -> Result<(), Failure> {
        match self.rest.first() {
            None => Ok(()),
            Some(word) => Err(Failure::new(format!(
                "unknown argument {word:?}; see --help"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &[&str], passes_on: bool) -> Args {
        Args::new(words.iter().map(ToString::to_string).collect(), passes_on)
    }

    #[test]
    fn common_arguments_are_taken_out() {
        let found = args(&["--json", "-p", "x"], false);
        assert!(found.json && !found.help);
        assert_eq!(found.rest, ["-p", "x"]);
        assert!(found.expect_none().is_err());
        assert!(args(&["--json"], false).expect_none().is_ok());
    }

    #[test]
    fn packages_are_separated_from_other_arguments() {
        let found = Args::of("-p swim --lib --package=isr -- -p x");
        let (packages, others) = found.split_packages().unwrap();
        assert_eq!(packages, ["swim", "isr"]);
        assert_eq!(others.rest, ["--lib", "--", "-p", "x"]);
        assert!(Args::of("--lib -p").split_packages().is_err());
    }

    #[test]
    fn a_command_that_hands_on_gets_everything() {
        let found = args(&["--runs", "5", "--json"], true);
        assert!(!found.json);
        assert_eq!(found.rest, ["--runs", "5", "--json"]);
        assert!(args(&["--help"], true).help);
    }
}
