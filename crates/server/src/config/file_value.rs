//! `${file:/PATH}`: a value that another program has written, such as the zone of the host.

use std::path::Path;

use rivven_cluster::types::text;

/// Maximum size of such a file, in bytes.
const MAX_BYTES: u64 = 1_024;

/// The one line of the file, without the white space around it.
pub(super) fn read(path: &str) -> Result<String, String> {
    let text = text::read(Path::new(path), MAX_BYTES);
    let text = text.map_err(|error| format!("cannot read {path}: {error}"))?;
    match text.trim() {
        line if line.lines().count() == 1 => Ok(line.to_owned()),
        _ => Err(format!("{path} must hold one line that is not empty")),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Environment;

    #[test]
    fn a_file_gives_its_line_and_never_an_empty_value() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("zone");
        let expand = || Environment::default().expand(&format!("a-${{file:{}}}", path.display()));
        assert!(expand().unwrap_err().contains("cannot read"));
        for content in ["", " \n", "a\nb\n"] {
            std::fs::write(&path, content).unwrap();
            assert!(expand().unwrap_err().contains("one line"), "{content:?}");
        }
        std::fs::write(&path, "eu-1\r\n").unwrap();
        assert_eq!(expand().unwrap(), "a-eu-1");
        let variable = Environment::default().expand("${file:-x}");
        assert_eq!(variable.unwrap(), "x");
    }
}
