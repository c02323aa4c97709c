//! Obtains the password that a user is given.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rivven_kafka::scram::DEFAULT_ITERATIONS;
use rivven_kafka::security::{MAX_ITERATIONS, MIN_ITERATIONS, ScramMechanism};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::connection::password::{self, Password};
use crate::console::Console;
use crate::failure::Failure;

const HEADING: &str = "New password (default: ask on the terminal)";

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct NewPasswordArgs {
    /// Read it from this file, or from standard input with -
    #[arg(long, value_name = "FILE", help_heading = HEADING, conflicts_with_all = ["generate", "save_to"])]
    new_password_file: Option<PathBuf>,
    /// Generate a random one, and print it
    #[arg(long, help_heading = HEADING)]
    generate: bool,
    /// Write the generated password to this new file, and do not print it
    #[arg(long, value_name = "FILE", help_heading = HEADING, requires = "generate")]
    save_to: Option<PathBuf>,
    /// Only for SCRAM-SHA-256 or SCRAM-SHA-512 [default: both, or those that the user has]
    #[arg(long, value_name = "MECHANISM", help_heading = HEADING, value_delimiter = ',')]
    scram: Vec<ScramMechanism>,
    /// The rounds of hashing
    #[arg(long, value_name = "N", help_heading = HEADING, default_value_t = DEFAULT_ITERATIONS)]
    #[arg(value_parser = clap::value_parser!(u32).range(i64::from(MIN_ITERATIONS)..=i64::from(MAX_ITERATIONS)))]
    iterations: u32,
}

#[derive(Debug)]
enum Origin {
    File,
    Typed,
    Generated,
    Saved(PathBuf),
}

#[derive(Debug)]
pub(super) struct NewPassword {
    password: Password,
    pub(super) iterations: u32,
    origin: Origin,
}

impl NewPasswordArgs {
    /// Refuses flags that cannot give a password, before the command connects.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.generate || self.new_password_file.is_some() || password::can_ask() {
            return Ok(());
        }
        let message = "the new password is needed; pass --generate or --new-password-file FILE";
        Err(Failure::BadInput(message.to_owned()))
    }

    /// The chosen mechanisms, or else `default`.
    pub(super) fn mechanisms(&self, default: &[ScramMechanism]) -> Vec<ScramMechanism> {
        let chosen = if self.scram.is_empty() {
            default
        } else {
            &self.scram
        };
        let all = ScramMechanism::VARIANTS.iter().copied();
        all.filter(|mechanism| chosen.contains(mechanism)).collect()
    }

    /// Reads, asks for or generates the password. It is saved before it is put in force, so that it
    /// cannot be lost.
    pub(super) fn obtain(&self, user: &str) -> Result<NewPassword, Failure> {
        let (password, mut origin) = match &self.new_password_file {
            Some(path) if path == Path::new("-") => {
                (Password::read(Path::new("/dev/stdin")), Origin::File)
            }
            Some(path) => (Password::read(path), Origin::File),
            None if self.generate => (Password::generate(), Origin::Generated),
            None => (ask_twice(user), Origin::Typed),
        };
        let password = password.map_err(Failure::BadInput)?;
        if let Some(path) = &self.save_to {
            write_private(path, &Zeroizing::new(format!("{}\n", password.expose())))?;
            origin = Origin::Saved(path.clone());
        }
        Ok(NewPassword {
            password,
            iterations: self.iterations,
            origin,
        })
    }
}

fn ask_twice(user: &str) -> Result<Password, String> {
    let password = Password::ask(&format!("New password of {user}: "))?;
    if Password::ask("Repeat it: ")?.expose() != password.expose() {
        return Err("the passwords differ".to_owned());
    }
    Ok(password)
}

impl NewPassword {
    pub(super) fn expose(&self) -> &str {
        self.password.expose()
    }

    pub(super) const fn was_typed(&self) -> bool {
        matches!(self.origin, Origin::Typed)
    }

    /// Removes the file of a password that never came into force.
    pub(super) fn discard(&self) {
        if let Origin::Saved(path) = &self.origin {
            drop(std::fs::remove_file(path));
        }
    }

    /// Tells the operator a password that was generated.
    pub(super) fn announcement(&self) -> Option<String> {
        match &self.origin {
            Origin::File | Origin::Typed => None,
            Origin::Generated => Some(format!("Password: {}", self.expose())),
            Origin::Saved(path) => Some(format!("The password is in {}", path.display())),
        }
    }

    /// Prints what was `done`, or the JSON object `value`, with a generated password.
    pub(super) fn print(
        &self,
        console: Console,
        mut value: Value,
        mechanisms: &[ScramMechanism],
        done: &str,
    ) {
        let names: Vec<&str> = mechanisms.iter().map(|m| m.name()).collect();
        value["mechanisms"] = names.clone().into();
        match &self.origin {
            Origin::File | Origin::Typed => {}
            Origin::Generated => value["password"] = self.expose().into(),
            Origin::Saved(path) => value["password_file"] = path.to_string_lossy().into(),
        }
        let announcement = self.announcement().unwrap_or_default();
        console.print(&value, || {
            format!("{done} ({})\n{announcement}", names.join(", "))
        });
    }
}

pub(super) fn check_is_new(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Ok(_) => Err(Failure::BadInput(format!(
            "{} exists; remove it, or name another file",
            path.display()
        ))),
        Err(_) => Ok(()),
    }
}

/// Like [`write_private`], but the file may exist. It stays as it is if the write fails.
pub(super) fn replace_private(path: &Path, text: &str) -> Result<(), Failure> {
    let new = path.with_extension("rivven-new");
    // An interrupted run may have left it.
    drop(std::fs::remove_file(&new));
    write_private(&new, text)?;
    std::fs::rename(&new, path).map_err(|error| {
        drop(std::fs::remove_file(&new));
        Failure::Failed(format!("cannot replace {}: {error}", path.display()))
    })
}

/// Writes a new file that only its owner can read.
pub(super) fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    check_is_new(path)?;
    let cannot = |e: std::io::Error| format!("cannot write {}: {e}", path.display());
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let mut file = file.map_err(|e| Failure::BadInput(cannot(e)))?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written.map_err(|error| {
        drop(std::fs::remove_file(path));
        Failure::Failed(cannot(error))
    })
}
