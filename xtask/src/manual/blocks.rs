//! Finds the command blocks of a page, and reads the mark above each.

/// The info strings of command blocks. A block with another counts if a line of it runs the node.
const SHELLS: [&str; 4] = ["bash", "sh", "shell", "console"];
const SCENES: [&str; 3] = ["empty", "cluster", "secure"];
const HOW_TO_MARK: &str = "put <!-- run: SCENE --> or <!-- not run: REASON --> on the line above it; \
                           docs/internals/verification.md explains both";

/// A block that runs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Block {
    /// The line of its opening fence, from 1.
    pub(crate) line: usize,
    pub(crate) scene: String,
    /// Whether only the long run includes it.
    pub(crate) is_long: bool,
    pub(crate) commands: Vec<String>,
    pub(crate) before: Vec<String>,
    pub(crate) after: Vec<String>,
    pub(crate) exits: Option<u8>,
    /// The last YAML block above it.
    pub(crate) yaml: String,
}

/// The command blocks of one page.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) blocks: Vec<Block>,
    /// The number of blocks that give a reason why they do not run.
    pub(crate) not_run: usize,
    /// The line of each block whose mark is missing or wrong, and what is wrong.
    pub(crate) faults: Vec<(usize, String)>,
}

/// Whether the page at this path is part of the manual.
pub(crate) fn is_in_manual(path: &str) -> bool {
    let is_page = path.starts_with("docs/use/") || path.starts_with("docs/operate/");
    path == "README.md" || path == "SECURITY.md" || is_page && path.ends_with(".md")
}

pub(crate) fn read(text: &str) -> Page {
    let lines: Vec<&str> = text.lines().collect();
    let (mut page, mut yaml, mut next) = (Page::default(), String::new(), 0);
    let is_fence = |line: &&str| line.trim_start().starts_with("```");
    while let Some(open) = lines.iter().skip(next).position(is_fence).map(|n| next + n) {
        let (indent, info) = lines[open].split_once("```").unwrap_or_default();
        let body = lines[open + 1..].iter().take_while(|line| !is_fence(line));
        let body: Vec<&str> = body.map(|l| l.strip_prefix(indent).unwrap_or(l)).collect();
        let above = &lines[next..open];
        next = open + body.len() + 2;
        let runs_node = |line: &&str| line.trim_start_matches("$ ").starts_with("rivven-node ");
        if info == "yaml" {
            yaml = body.join("\n") + "\n";
        } else if SHELLS.contains(&info) || body.iter().any(runs_node) {
            let block = Block {
                line: open + 1,
                commands: commands(&body, info == "console"),
                yaml: yaml.clone(),
                ..Block::default()
            };
            match marked(block, above) {
                Ok(Some(block)) => page.blocks.push(block),
                Ok(None) => page.not_run += 1,
                Err(fault) => page.faults.push((open + 1, fault)),
            }
        }
    }
    page
}

/// The lines to run, each with its continuations. In a console block they begin with `$ `.
fn commands(body: &[&str], is_console: bool) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in body {
        match (commands.last_mut(), line.strip_prefix("$ ")) {
            (Some(last), _) if last.ends_with(['\\', '|']) => *last += &format!("\n{line}"),
            (_, Some(command)) if is_console => commands.push(command.to_owned()),
            _ if is_console || line.is_empty() => {}
            _ => commands.push((*line).to_owned()),
        }
    }
    commands
}

/// Applies the comment that ends `above`. `None` if it says that the block does not run.
fn marked(mut block: Block, above: &[&str]) -> Result<Option<Block>, String> {
    let above = above.join("\n");
    let comment = above
        .strip_suffix("-->")
        .and_then(|c| c.rsplit_once("<!--"));
    let unmarked = || format!("this command block is not run; {HOW_TO_MARK}");
    for line in comment.ok_or_else(unmarked)?.1.trim().lines() {
        let (key, value) = line.split_once(':').unwrap_or((line, ""));
        match (key.trim(), value.trim()) {
            (key, "") => return Err(format!("`{key}` needs a value; {HOW_TO_MARK}")),
            ("not run", _) => return Ok(None),
            ("run", scene) => {
                block.is_long = scene.ends_with(", long");
                scene
                    .trim_end_matches(", long")
                    .clone_into(&mut block.scene);
            }
            ("before", command) => block.before.push(command.to_owned()),
            ("after", command) => block.after.push(command.to_owned()),
            ("exits", status) if block.commands.len() == 1 => {
                block.exits = Some(status.parse().map_err(|e| format!("exits: {e}"))?);
            }
            ("exits", _) => return Err("`exits` needs a block of one command".to_owned()),
            (key, _) => return Err(format!("unknown key `{key}`; {HOW_TO_MARK}")),
        }
    }
    if !SCENES.contains(&block.scene.as_str()) {
        return Err(format!("`run` takes one of {}", SCENES.join(", ")));
    }
    if block.commands.is_empty() {
        return Err("the block has no command".to_owned());
    }
    Ok(Some(block))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_says_how_a_block_runs() {
        let page = read(
            "```yaml\na: 1\n```\n1. Step\n\n   <!-- run: cluster, long\n   before: x --y a:b\n   \
             exits: 1\n   -->\n   ```console\n   $ one \\\n     two\n   output\n   ```\n\
             <!-- not run: it needs root -->\n```bash\nsudo x\n```\n```json\n{}\n```\n",
        );
        let expected = Block {
            line: 10,
            scene: "cluster".to_owned(),
            is_long: true,
            commands: vec!["one \\\n  two".to_owned()],
            before: vec!["x --y a:b".to_owned()],
            exits: Some(1),
            yaml: "a: 1\n".to_owned(),
            ..Block::default()
        };
        assert_eq!((page.blocks, page.not_run), (vec![expected], 1));
        assert_eq!(page.faults, []);
    }

    #[test]
    fn a_block_that_neither_runs_nor_says_why_is_a_fault() {
        for text in [
            "```bash\nx\n```",
            "```text\nrivven-node status\n```",
            "<!-- run: empty -->\ntext\n```bash\nx\n```",
            "<!-- not run -->\n```bash\nx\n```",
            "<!-- not run: -->\n```bash\nx\n```",
            "<!-- run: moon -->\n```bash\nx\n```",
            "<!-- before: x -->\n```bash\nx\n```",
            "<!-- run: empty\nexits: 1 -->\n```bash\nx\ny\n```",
            "<!-- run: empty -->\n```console\nx\n```",
        ] {
            let page = read(text);
            assert_eq!((page.faults.len(), page.blocks.len()), (1, 0), "{text}");
        }
    }
}
