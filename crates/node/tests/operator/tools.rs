//! Programs that some tests need and that may be missing.

use std::io::Write as _;
use std::process::{Command, Stdio};

/// Whether `tool` is installed: `chromium`, `promtool` or `systemd`. Otherwise reports it as
/// skipped, or fails if the variable `REQUIRE` names it.
pub(crate) fn has_tool(tool: &str) -> bool {
    let programs: &[&str] = match tool {
        "chromium" => &["chromium", "chromedriver"],
        "promtool" => &["promtool"],
        "systemd" => &["systemd-analyze"],
        _ => panic!("unknown tool {tool}"),
    };
    let Some(missing) = programs.iter().find(|program| !works(program)) else {
        return true;
    };
    let required = std::env::var("REQUIRE").unwrap_or_default();
    assert!(
        !required.split(',').any(|name| name.trim() == tool),
        "REQUIRE names {tool}, but {missing} is not installed"
    );
    // Bypasses the test harness's capture, so that a passing run shows the skip.
    let text = format!("SKIPPED {tool}: {missing} is not installed\n");
    std::io::stderr().write_all(text.as_bytes()).unwrap();
    false
}

fn works(program: &str) -> bool {
    let mut command = Command::new(program);
    command.arg("--version").stdin(Stdio::null());
    command.output().is_ok_and(|output| output.status.success())
}
