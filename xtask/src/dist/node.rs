//! Builds the node that the artefacts contain, with or without profile-guided optimisation (PGO).

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use crate::build::{Programs, bench_program};
use crate::compat::python_module;
use crate::process::{output, plain_cargo, python, works};
use crate::workspace::root;
use crate::{Failure, files};

const PROFDATA: &str = "llvm-profdata";
/// By default, cargo would write the files of the profile `dist` to target/dist.
const FOLDER: &str = "target/dist-build";
const HINT: &str =
    "`.ci/with-tools cargo xtask dist` installs it, and `--pgo off` builds without it";

/// Where the compiler gets its profile.
pub(crate) enum Pgo {
    /// From a run of an instrumented node.
    Train,
    File(PathBuf),
    Off,
}

impl Pgo {
    /// Reads the value of `--pgo`.
    pub(super) fn of(value: Option<PathBuf>) -> Result<Self, Failure> {
        match value {
            None => Ok(Self::Train),
            Some(word) if word == Path::new("train") => Ok(Self::Train),
            Some(word) if word == Path::new("off") => Ok(Self::Off),
            Some(file) if file.is_file() => Ok(Self::File(file)),
            Some(other) => Err(Failure::new(format!(
                "--pgo takes `train`, `off` or a profile, and {} is no file",
                other.display()
            ))),
        }
    }
}

/// Builds the node, and returns its path.
pub(crate) fn build(target: &str, pgo: Pgo) -> Result<PathBuf, Failure> {
    let folder = root()?.join(FOLDER);
    if !matches!(pgo, Pgo::Off) {
        check_profdata()?;
    }
    let profile = match pgo {
        Pgo::Off => return compile(target, &folder, Vec::new()),
        Pgo::Train => train(target, &folder)?,
        Pgo::File(file) => file,
    };
    // The compiler only warns of a profile that it cannot read.
    output(Process::new(PROFDATA).arg("show").arg(&profile))?;
    // The copy is named by its contents, so that cargo compiles all crates again for another one.
    let sum = output(Process::new("sha256sum").arg(&profile))?;
    let copy = folder.join(format!("profiles/{sum:.16}.profdata"));
    if !copy.exists() {
        files::recreate(&folder.join("profiles"))?;
        output(Process::new("cp").arg(&profile).arg(&copy))?;
    }
    let flags = vec![
        format!("-Cprofile-use={}", copy.display()),
        // By default, a hot call is inlined however much cold code it brings along. That adds
        // megabytes, and the image would exceed its size limit.
        "-Cllvm-args=-inline-enable-cost-benefit-analysis=false".to_owned(),
        "-Cllvm-args=-hot-callsite-threshold=500".to_owned(),
        // Code that ran only a few times, as at the start, is optimised for size too.
        "-Cllvm-args=-profile-summary-cutoff-cold=999900".to_owned(),
        // The linker keeps the hot functions together, which saves misses in the CPU's caches.
        "-Clink-arg=-Wl,-z,keep-text-section-prefix".to_owned(),
    ];
    compile(target, &folder.join("guided"), flags)
}

fn train(target: &str, folder: &Path) -> Result<PathBuf, Failure> {
    let mut training = python_module("kafka_bench.training")?;
    if !works(Process::new(python()).args(["-c", "import confluent_kafka"])) {
        return Err(Failure::new(format!(
            "Python lacks confluent-kafka; {HINT}"
        )));
    }
    let (counts, profile) = (folder.join("counts"), folder.join("rivven-node.profdata"));
    // Code is instrumented before LTO, so this build can save that step. A profile of cargo without
    // LTO would give the functions other names.
    let flags = [
        "-Cprofile-generate",
        "-Clto=off",
        "-Clinker-plugin-lto=no",
        "-Cembed-bitcode=no",
    ];
    let node = compile(
        target,
        &folder.join("instrumented"),
        flags.map(str::to_owned).into(),
    )?;
    training
        .env("RIVVEN_NODE", node)
        .env("KAFKA_LOAD", bench_program("kafka-load", None)?);
    training.env("LLVM_PROFILE_FILE", counts.join("%p.profraw"));
    files::recreate(&counts)?;
    println!("dist: running the training loads");
    output(training.arg(folder.join("training")))?;
    output(
        Process::new(PROFDATA)
            .args(["merge", "--output"])
            .arg(&profile)
            .args(files::list(&counts)),
    )?;
    files::recreate(&counts)?;
    Ok(profile)
}

fn compile(target: &str, folder: &Path, mut flags: Vec<String>) -> Result<PathBuf, Failure> {
    let mut build = plain_cargo(&root()?);
    build.args(["build", "--locked", "--package", "rivven-node"]);
    build.args(["--profile", "dist", "--target", target]);
    build.arg("--target-dir").arg(folder);
    // Panic messages and logs name source files. They should not name the builder's home.
    let home = || std::env::home_dir().map(|home| home.join(".cargo"));
    if let Some(home) = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(home)
    {
        let remap = |folder: &PathBuf| format!("--remap-path-prefix={}=crates", folder.display());
        flags.extend(files::list(&home.join("registry/src")).iter().map(remap));
    }
    // Cargo takes flags from one source only, and this variable comes first.
    let of_user = std::env::var("RUSTFLAGS").unwrap_or_default();
    flags.extend(of_user.split_whitespace().map(str::to_owned));
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    Programs::build(&mut build)?.path("rivven-node")
}

/// The format of a profile changes with the major version of LLVM.
fn check_profdata() -> Result<(), Failure> {
    let compiler = output(Process::new("rustc").arg("-vV"))?;
    let tool = output(Process::new(PROFDATA).args(["merge", "--version"])).unwrap_or_default();
    match llvm_major(&compiler) {
        Some(major) if llvm_major(&tool) != Some(major) => Err(Failure::new(format!(
            "the compiler needs the {PROFDATA} of LLVM {major}; {HINT}"
        ))),
        _ => Ok(()),
    }
}

fn llvm_major(version: &str) -> Option<&str> {
    let (_, rest) = version.split_once("LLVM version")?;
    rest.trim_start_matches([':', ' ']).split('.').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compiler_and_the_tool_name_their_llvm_differently() {
        assert_eq!(
            llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"),
            Some("22")
        );
        assert_eq!(
            llvm_major("Debian LLVM version 14.0.6\n  Optimized build."),
            Some("14")
        );
        assert_eq!(llvm_major(""), None);
    }

    #[test]
    fn a_missing_profile_is_refused() {
        assert!(matches!(Pgo::of(Some("off".into())), Ok(Pgo::Off)));
        assert!(matches!(Pgo::of(Some("train".into())), Ok(Pgo::Train)));
        assert!(Pgo::of(Some("of".into())).is_err());
    }
}
