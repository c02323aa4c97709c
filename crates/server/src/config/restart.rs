//! Finds out whether a running node could start again with its files as they are now.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rivven_coordinator::settings::YamlNode;
use rivven_health::Incidents;

use super::{ConfigError, Environment, Input, Loaded};

/// How often the node looks for changed files.
const INTERVAL: Duration = Duration::from_secs(5);

/// The identity and the time of the last change, which a `chmod` sets too, of each file.
type Stamps = Vec<Option<(u64, i64, i64)>>;

/// What a node was started with.
#[derive(Clone, Default)]
pub(crate) struct RestartCheck {
    /// The file and its text. The text of a pipe cannot be read again.
    file: Option<(PathBuf, Option<String>)>,
    environment: Environment,
    has_overrides: bool,
    flags: BTreeMap<&'static str, String>,
    memory: Option<u64>,
    /// The files that the latest valid configuration names.
    named: Vec<PathBuf>,
    checked: Stamps,
}

impl std::fmt::Debug for RestartCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RestartCheck")
    }
}

fn named_files(loaded: &Loaded) -> Vec<PathBuf> {
    let mut config = loaded.config.clone();
    let paths = config.paths_mut().filter(|(key, _)| key.ends_with("_file"));
    let mut files: Vec<_> = paths.map(|(_, path)| path.clone()).collect();
    for listener in config.listeners {
        let named = [
            listener.certificate_file,
            listener.key_file,
            listener.ca_file,
            listener.client_ca_file,
            listener.client_crl_file,
        ];
        files.extend(named.into_iter().flatten());
    }
    files
}

impl RestartCheck {
    pub(super) fn new(input: &Input, loaded: &Loaded) -> Self {
        let file = input.file.clone();
        let mut check = Self {
            file: file.map(|(path, text)| (path.clone(), (!path.is_file()).then_some(text))),
            environment: input.environment.clone(),
            has_overrides: input.has_overrides,
            flags: input.flags.clone(),
            memory: input.memory,
            named: named_files(loaded),
            checked: Stamps::new(),
        };
        // Reading a pipe again would block, or find it empty.
        if check
            .named
            .iter()
            .any(|path| path.exists() && !path.is_file())
        {
            return Self::default();
        }
        check.checked = check.stamps();
        check
    }

    fn stamps(&self) -> Stamps {
        let own = self.file.iter().filter(|(_, text)| text.is_none());
        let paths = own.map(|(path, _)| path).chain(&self.named);
        let stamps = paths.map(|path| path.metadata().ok());
        stamps
            .map(|m| m.map(|m| (m.ino(), m.ctime(), m.ctime_nsec())))
            .collect()
    }

    fn load(&self) -> Result<Loaded, ConfigError> {
        let read = |(path, text): (PathBuf, Option<String>)| {
            let text = text.map_or_else(|| YamlNode::read_text(&path), Ok);
            let text = text.map_err(|error| ConfigError::in_file(error, &path))?;
            Ok::<_, ConfigError>((path, text))
        };
        let input = Input {
            file: self.file.clone().map(read).transpose()?,
            environment: self.environment.clone(),
            has_overrides: self.has_overrides,
            flags: self.flags.clone(),
            memory: self.memory,
        };
        input.load()
    }

    /// Why a start would fail. It loads the files only if one has changed since they last were
    /// valid. This blocks.
    fn fault(&mut self) -> Option<String> {
        let stamps = self.stamps();
        if stamps == self.checked {
            return None;
        }
        match self.load() {
            Ok(loaded) => {
                (self.named, self.checked) = (named_files(&loaded), stamps);
                None
            }
            Err(error) => Some(
                error
                    .to_string()
                    .split_whitespace()
                    .collect::<Vec<_>>()
                    .join(" "),
            ),
        }
    }

    /// Tells `incidents` of a fault that two checks in a row find, so that files which are being
    /// replaced are none. Runs until aborted.
    pub(crate) async fn watch(mut self, incidents: Incidents) {
        let mut has_failed = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (fault, check) = crate::blocking::run(move || (self.fault(), self)).await;
            self = check;
            let is_repeated = std::mem::replace(&mut has_failed, fault.is_some());
            incidents.set_restart_fault(fault.as_deref().filter(|_| is_repeated));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_would_prevent_the_next_start_is_found_until_it_is_corrected() {
        let dir = tempfile::tempdir().unwrap();
        let (config, secret) = (dir.path().join("node.yaml"), dir.path().join("secret"));
        let text = "cluster: { node_id: a, mode: standalone, security: { secret_file: secret } }";
        let write_secret = || std::fs::write(&secret, "sixteen bytes or more").unwrap();
        write_secret();
        std::fs::write(&config, text).unwrap();
        let input = Input {
            file: Some((config.clone(), text.to_owned())),
            ..Input::default()
        };
        let mut check = input.load().unwrap().restart;
        assert_eq!(check.fault(), None);
        std::fs::remove_file(&secret).unwrap();
        assert!(check.fault().unwrap().contains("secret_file"));
        write_secret();
        assert_eq!(check.fault(), None);
        let edited = dir.path().join("edited");
        std::fs::write(&edited, text.replace("mode", "mood")).unwrap();
        std::fs::rename(edited, &config).unwrap();
        assert!(check.fault().unwrap().contains("mood"));
    }
}
