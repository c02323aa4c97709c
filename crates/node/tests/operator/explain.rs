//! `rivven-node explain`, without a node.

use std::process::Command;

use serde_json::Value;

/// The exit status, standard output and standard error.
fn run(words: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rivven-node"));
    let output = command.env_clear().args(words).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code().unwrap(),
        text(output.stdout),
        text(output.stderr),
    )
}

/// The explanations of all findings.
pub(crate) fn findings() -> Vec<Value> {
    let listed: Value = serde_json::from_str(&run(&["explain", "--json"]).1).unwrap();
    listed["findings"].as_array().unwrap().clone()
}

#[test]
fn every_finding_is_listed_explained_and_completed() {
    let list = run(&["explain"]).1;
    let scripts = ["bash", "zsh"].map(|shell| run(&["completions", shell]).1);
    let findings = findings();
    assert!(findings.len() >= 45 && list.lines().count() == findings.len());
    for finding in findings {
        let name = finding["finding"].as_str().unwrap();
        assert!(list.lines().any(|line| line.starts_with(name)), "{name}");
        assert!(scripts.iter().all(|script| script.contains(name)), "{name}");
        let (status, text, _) = run(&["explain", name]);
        assert_eq!(status, 0);
        let unwrapped = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let paragraphs = ["details", "advice"].map(|key| finding[key].as_array().unwrap());
        for paragraph in paragraphs
            .into_iter()
            .flatten()
            .chain([&finding["summary"]])
        {
            let paragraph = paragraph.as_str().unwrap();
            assert!(unwrapped.contains(paragraph), "{paragraph}: {text}");
            assert!(
                paragraph.ends_with('.') && !paragraph.contains("docs/"),
                "{paragraph}"
            );
        }
    }
}

#[test]
fn a_name_may_be_pasted_from_status_or_from_a_link() {
    let expected = findings().into_iter().find(|f| f["finding"] == "node_down");
    for name in ["node_down", "[node_down]", "node-down", "NODE_DOWN"] {
        let printed = run(&["explain", name, "--json"]).1;
        assert_eq!(serde_json::from_str(&printed).ok(), expected, "{name}");
    }
}

#[test]
fn an_unknown_name_is_bad_input_and_a_near_one_gets_a_suggestion() {
    for (name, meant) in [
        ("dsik_full", "disk_full"),
        ("blocking", "transaction_blocking"),
    ] {
        let (status, out, error) = run(&["explain", name]);
        assert_eq!((status, &*out), (2, ""));
        assert!(error.contains(&format!("did you mean {meant}?")), "{error}");
    }
    for name in ["xyzzy", ""] {
        let (status, _, error) = run(&["explain", name, "--json"]);
        let error: Value = serde_json::from_str(&error).unwrap();
        let message = error["error"].as_str().unwrap();
        assert_eq!((status, &error["exit_status"]), (2, &Value::from(2)));
        assert!(message.contains("lists all findings") && !message.contains("did you mean"));
    }
}
