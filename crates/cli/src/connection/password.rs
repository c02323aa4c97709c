//! Passwords, which come from a file, a variable, the terminal or the random number generator.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rivven_cluster::types::text;
use zeroize::Zeroizing;

use crate::console::Console;

/// Maximum length of a password, in bytes.
const MAX_BYTES: usize = 1_024;
/// Maximum size of a password file. UTF-16 takes two bytes for one.
const MAX_FILE_BYTES: u64 = 4 * MAX_BYTES as u64;
/// The number of random bytes in a generated password.
const GENERATED_BYTES: usize = 24;

/// A password that is not empty. `Debug` hides it.
#[derive(Clone)]
pub(crate) struct Password(Zeroizing<String>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// Whether a person can be asked. Standard input may be a pipe with records.
pub(crate) fn can_ask() -> bool {
    std::io::stderr().is_terminal()
}

impl Password {
    pub(crate) fn new(text: String) -> Result<Self, String> {
        let text = Zeroizing::new(text);
        if text.is_empty() {
            return Err("the password is empty".to_owned());
        }
        if text.len() > MAX_BYTES {
            return Err(format!("the password has more than {MAX_BYTES} bytes"));
        }
        // PLAIN separates its fields with NUL, and a second line suggests a wrong file.
        if text.contains(['\0', '\n', '\r']) {
            return Err("a password is one line of text".to_owned());
        }
        Ok(Self(text))
    }

    fn read_quietly(path: &Path) -> Result<Self, String> {
        let read = text::read(path, MAX_FILE_BYTES).map(Zeroizing::new);
        let password = (read.map_err(|e| e.to_string()))
            .and_then(|text| Self::new(text.trim_end_matches('\n').to_owned()));
        password.map_err(|e| format!("the password file {}: {e}", path.display()))
    }

    /// Reads a file of one line. A space that an editor or a paste has added gets a warning. It stays
    /// part of the password, since a user may have been created with it.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let password = Self::read_quietly(path)?;
        if let Some(stray) = password.stray_character() {
            Console::new(false).note(&format!(
                "warning: the password in {} {stray}, which counts as part of it",
                path.display()
            ));
        }
        Ok(password)
    }

    fn stray_character(&self) -> Option<String> {
        let name = |character| match character {
            ' ' => Some("a space".to_owned()),
            '\t' => Some("a tab".to_owned()),
            other => text::invisible(other),
        };
        let ends = self.0.chars().next_back().and_then(name);
        let begins = self.0.chars().next().and_then(name);
        let has = self.0.chars().find_map(text::invisible);
        let found = [("ends with", ends), ("begins with", begins), ("has", has)];
        (found.into_iter()).find_map(|(place, name)| Some(format!("{place} {}", name?)))
    }

    /// Asks on the terminal, without showing what is typed.
    pub(crate) fn ask(prompt: &str) -> Result<Self, String> {
        let typed = rpassword::prompt_password(prompt);
        Self::new(typed.map_err(|e| format!("cannot ask for the password: {e}"))?)
    }

    /// A random password that needs no quoting in a shell, a properties file or a JAAS line.
    pub(crate) fn generate() -> Result<Self, String> {
        let mut bytes = Zeroizing::new([0; GENERATED_BYTES]);
        getrandom::fill(&mut *bytes).map_err(|e| format!("no random bytes: {e}"))?;
        // A leading hyphen would look like a flag to other tools.
        Self::new(URL_SAFE_NO_PAD.encode(bytes.as_slice()).replace('-', "x"))
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_holds_one_line_whose_spaces_count() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            Password::read_quietly(file.path()).map(|password| password.expose().to_owned())
        };
        assert_eq!(read(" a b \n").unwrap(), " a b ");
        assert_eq!(read("\u{feff}pä\r\n").unwrap(), "pä");
        std::fs::write(&file, b"\xff\xfep\0 \0\r\0\n\0").unwrap();
        let password = Password::read_quietly(file.path()).unwrap();
        assert_eq!(password.expose(), "p ");
        assert_eq!(password.stray_character().unwrap(), "ends with a space");
        let stray = |text: &str| Password::new(text.to_owned()).unwrap().stray_character();
        assert_eq!(stray("a b"), None);
        assert!(stray("a\u{a0}b").unwrap().contains("no-break space"));
        for text in ["", "\n", "a\nb\n", "a\0", &"x".repeat(2 * MAX_BYTES)] {
            assert!(read(text).is_err(), "{text:?}");
        }
    }
}
