//! Reads the code blocks of a crate's README.

/// The contents of the fenced code blocks whose info string is exactly `language`.
pub(crate) fn blocks(readme: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut open: Option<(&str, String)> = None;
    for line in readme.lines() {
        match (line.strip_prefix("```"), open.take()) {
            (Some(info), None) => open = Some((info, String::new())),
            (Some(_), Some((info, text))) => blocks.extend((info == language).then_some(text)),
            (None, Some((info, text))) => open = Some((info, text + line + "\n")),
            (None, None) => {}
        }
    }
    blocks
}

/// The lines of the first `[dependencies]` table, without comments.
pub(crate) fn dependencies(readme: &str) -> Vec<String> {
    let blocks = blocks(readme, "toml");
    let table = blocks.iter().find_map(|b| b.split_once("[dependencies]\n"));
    let lines = table.map_or("", |(_, lines)| lines).lines();
    lines
        .take_while(|line| !line.starts_with('['))
        .map(|line| line.split('#').next().unwrap_or_default().trim().to_owned())
        .filter(|line| !line.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_and_dependencies_are_read() {
        let readme = "# x\n```toml\n[dependencies]\na = \"1\" # why\n\n# b\n[features]\nc = []\n```\n\
            text\n```rust,no_run\none\n```\n```rust\ntwo\n\nthree\n```\n";
        assert_eq!(blocks(readme, "rust"), ["two\n\nthree\n"]);
        assert_eq!(dependencies(readme), ["a = \"1\""]);
        assert!(dependencies("no blocks").is_empty());
    }
}
