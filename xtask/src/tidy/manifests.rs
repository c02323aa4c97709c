//! Rules for every Cargo.toml, for the profiles, and for the top folder.

use super::Finding;
use crate::workspace::Package;

/// The lines of a TOML file with the table that each is in. No value of ours spans lines in a way
/// that matters to these rules.
fn lines(toml: &str) -> impl Iterator<Item = (String, String)> {
    let mut table = String::new();
    toml.lines().filter_map(move |line| {
        let line = line.split(" #").next().unwrap_or_default().trim();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        if let Some(name) = line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            table = name.trim().to_owned();
        }
        let squeezed = line.split_whitespace().collect();
        Some((table.clone(), squeezed))
    })
}

fn has_line(toml: &str, table: &str, line: &str) -> bool {
    lines(toml).any(|(t, l)| t == table && l == line)
}

pub(super) fn check_packages(
    packages: &[Package],
    read: impl Fn(&Package) -> String,
) -> Vec<Finding> {
    packages
        .iter()
        .flat_map(|package| check_package(package, &read(package)))
        .collect()
}

fn check_package(package: &Package, toml: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let folder = package.folder();
    let expected = match folder {
        "xtask" => "xtask".to_owned(),
        "rivven-cluster" => "rivven-cluster".to_owned(),
        other => format!("rivven-{other}"),
    };
    if package.name != expected {
        let text = format!("the folder {folder} holds the package {expected}");
        findings.push(Finding::new("package-name", &package.name, text));
    }
    for (table, line) in [
        ("lints", "workspace=true"),
        ("package", "license.workspace=true"),
        ("package", "rust-version.workspace=true"),
        ("package", "edition.workspace=true"),
        ("package", "version.workspace=true"),
    ] {
        if !has_line(toml, table, line) {
            let text = format!("[{table}] lacks {line}");
            findings.push(Finding::new("manifest", &package.name, text));
        }
    }
    let is_product = package
        .directory()
        .parent()
        .is_some_and(|parent| parent.ends_with("crates"));
    if has_line(toml, "package", "publish=false") == is_product {
        let text = "`publish = false` belongs to exactly the packages outside crates/";
        findings.push(Finding::new("manifest", &package.name, text));
    }
    findings
}

/// `cargo package` takes only the crate's own folder, so each folder needs the licence.
pub(super) fn check_licences<'a>(published: impl Iterator<Item = &'a Package>) -> Vec<Finding> {
    let text = "its folder lacks LICENSE; add a symbolic link to ../../LICENSE";
    published
        .filter(|package| !package.directory().join("LICENSE").is_file())
        .map(|package| Finding::new("manifest", &package.name, text))
        .collect()
}

/// Every profile must unwind on panic, because the Raft supervisor depends on it.
pub(super) fn check_profiles(root: &str, config: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut find = |text: String| findings.push(Finding::new("profile", "Cargo.toml", text));
    let mut profiles: Vec<String> = vec!["profile.dev".to_owned(), "profile.release".to_owned()];
    for (table, line) in lines(root).chain(lines(config)) {
        // Cargo always unwinds in tests, and warns about the setting there.
        let of_profile = table.starts_with("profile.") && table != "profile.test";
        if of_profile && table.matches('.').count() == 1 && !profiles.contains(&table) {
            profiles.push(table);
        }
        if line.starts_with("panic") && line.contains("\"abort\"") || line.contains("panic=abort") {
            find(format!("{line}: a panic must unwind"));
        }
    }
    for profile in profiles {
        // Each profile states it, so that a reader need not follow the inheritance.
        let unwinds = has_line(root, &profile, "panic=\"unwind\"")
            || has_line(config, &profile, "panic=\"unwind\"");
        if !unwinds {
            find(format!("[{profile}] lacks panic = \"unwind\""));
        }
    }
    findings
}

/// The top folder holds exactly what a newcomer expects there.
pub(super) fn check_top_level(entries: &[String]) -> Vec<Finding> {
    const ALLOWED: [&str; 13] = [
        "CONTRIBUTING.md",
        "Cargo.toml",
        "Cargo.lock",
        "LICENSE",
        "README.md",
        "SECURITY.md",
        "clippy.toml",
        "crates/",
        "deny.toml",
        "docs/",
        "rustfmt.toml",
        "tests/",
        "xtask/",
    ];
    let is_build_output = |name: &str| name == "target/" || name.starts_with("target-");
    let mut findings: Vec<Finding> = entries
        .iter()
        .filter(|name| !name.starts_with('.') && !is_build_output(name))
        .filter(|name| !ALLOWED.contains(&name.as_str()))
        .map(|name| Finding::new("top-level", name, "does not belong in the top folder"))
        .collect();
    for name in ALLOWED {
        if !entries.iter().any(|entry| entry == name) {
            findings.push(Finding::new("top-level", name, "is missing"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "[package]\nname = \"x\"\nversion.workspace = true\n\
        edition.workspace = true # why\nrust-version.workspace = true\n\
        license.workspace = true\n\n[lints]\nworkspace = true\n";

    fn package(name: &str, folder: &str) -> Package {
        Package {
            name: name.to_owned(),
            manifest: format!("/w/crates/{folder}/Cargo.toml").into(),
            dependencies: Vec::new(),
            features: Vec::new(),
            targets: Vec::new(),
        }
    }

    #[test]
    fn a_package_is_named_after_its_folder() {
        assert_eq!(check_package(&package("rivven-swim", "swim"), GOOD), []);
        assert_eq!(
            check_package(&package("rivven-cluster", "rivven-cluster"), GOOD),
            []
        );
        let found = check_package(&package("swim", "swim"), GOOD);
        assert_eq!(found[0].rule, "package-name");
    }

    #[test]
    fn a_published_crate_without_the_licence_is_found() {
        let packages = [
            Package {
                manifest: crate::workspace::root().unwrap().join("Cargo.toml"),
                ..package("with", "with")
            },
            package("without", "without"),
        ];
        let found = check_licences(packages.iter());
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].place, "without");
    }

    #[test]
    fn every_package_inherits_from_the_workspace() {
        for line in [
            "license.",
            "edition.",
            "rust-version.",
            "version.",
            "workspace = true\n",
        ] {
            let bad = GOOD.replacen(line, "x", 1);
            let found = check_package(&package("rivven-swim", "swim"), &bad);
            assert!(!found.is_empty(), "{line}");
        }
        let without_lints = GOOD.replace("[lints]", "[features]");
        let found = check_package(&package("rivven-swim", "swim"), &without_lints);
        assert_eq!(found[0].rule, "manifest");
    }

    #[test]
    fn exactly_the_crates_of_the_product_can_be_published() {
        let private = GOOD.replace("\n\n[lints]", "\npublish = false\n[lints]");
        let (product, mut tool) = (package("rivven-swim", "swim"), package("xtask", "xtask"));
        tool.manifest = "/w/xtask/Cargo.toml".into();
        let faults = |package, toml| check_package(package, toml).len();
        assert_eq!([faults(&product, GOOD), faults(&product, &private)], [0, 1]);
        assert_eq!([faults(&tool, GOOD), faults(&tool, &private)], [1, 0]);
    }

    #[test]
    fn every_profile_unwinds() {
        let good = "[profile.dev]\npanic = \"unwind\"\n[profile.dev.package.\"*\"]\nopt-level = 2\n\
            [profile.release]\npanic = \"unwind\"\n";
        assert_eq!(check_profiles(good, ""), []);
        assert_eq!(
            check_profiles(&good.replacen("unwind", "abort", 1), "").len(),
            2
        );
        let test = format!("{good}[profile.test]\nopt-level = 1\n");
        assert_eq!(check_profiles(&test, ""), []);
        let more = format!("{good}[profile.bench]\nopt-level = 3\n");
        assert_eq!(check_profiles(&more, "").len(), 1);
        assert_eq!(check_profiles("", "").len(), 2);
        let flags = "[build]\nrustflags = [\"-Cpanic=abort\"]\n";
        assert_eq!(check_profiles(good, flags).len(), 1);
    }

    #[test]
    fn unexpected_and_missing_top_level_entries_are_found() {
        let mut entries: Vec<String> = [
            ".git/",
            "CONTRIBUTING.md",
            "Cargo.lock",
            "Cargo.toml",
            "LICENSE",
            "README.md",
            "SECURITY.md",
            "clippy.toml",
            "crates/",
            "deny.toml",
            "docs/",
            "rustfmt.toml",
            "target/",
            "tests/",
            "xtask/",
        ]
        .map(str::to_owned)
        .to_vec();
        assert_eq!(check_top_level(&entries), []);
        entries.push("notes.md".to_owned());
        entries.retain(|name| name != "LICENSE");
        let found: Vec<String> = check_top_level(&entries)
            .into_iter()
            .map(|f| f.place)
            .collect();
        assert_eq!(found, ["notes.md", "LICENSE"]);
    }
}
