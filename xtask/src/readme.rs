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

/// The lines of each `[dependencies]` table, without comments.
pub(crate) fn dependency_tables(readme: &str) -> Vec<Vec<String>> {
    let table = |block: &String| {
        let lines = block.split_once("[dependencies]\n")?.1.lines();
        let lines = lines.take_while(|line| !line.starts_with('['));
        let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim().to_owned());
        Some(lines.filter(|line| !line.is_empty()).collect())
    };
    blocks(readme, "toml").iter().filter_map(table).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_and_dependencies_are_read() {
        let readme = "# x\n```toml\n[dependencies]\na = \"1\" # why\n\n# b\n[features]\nc = []\n```\n\
            text\n```rust,no_run\none\n```\n```rust\ntwo\n\nthree\n```\n";
        assert_eq!(blocks(readme, "rust"), ["two\n\nthree\n"]);
        assert_eq!(dependency_tables(readme), [["a = \"1\""]]);
        assert!(dependency_tables("no blocks").is_empty());
    }
}
