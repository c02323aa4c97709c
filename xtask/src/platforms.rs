//! `cargo xtask platforms`: builds for other platforms with the minimum Rust version.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use crate::args::Args;
use crate::build::{Programs, test_tool};
use crate::process::{cargo_at, is_required, output, run as run_process, works};
use crate::report::Report;
use crate::workspace::{Workspace, root};
use crate::{Command, Failure, files};

pub(crate) const COMMAND: Command = Command {
    name: "platforms",
    about: "builds for aarch64, musl, macOS and Windows with the minimum Rust, and runs the demo",
    help: "Usage: cargo xtask platforms [aarch64 | musl | macos | windows]... [--json]\n\n\
        Uses the oldest Rust that the manifests allow, on x86-64 Linux:\n  \
        aarch64  Builds the node and the facade with all features, and runs the demo under qemu-user with the preset wan\n  \
        musl     Builds them as a static program, and runs the demo\n  \
        macos    Checks the Rust code of the libraries. It compiles no C code and links nothing\n  \
        windows  Checks the standalone libraries in the same way\n\n\
        RIVVEN_MINIMUM_RUST names that toolchain's folder; by default rustup finds it.\n\
        `.ci/with-tools cargo xtask platforms` installs all tools. A platform whose tools are missing is\n\
        reported as SKIPPED, or fails if REQUIRE names it.",
    passes_on: false,
    run,
};

struct Platform {
    name: &'static str,
    target: &'static str,
    /// The C compiler. Without one, the Rust code is only checked.
    compiler: Option<&'static str>,
    /// The command that runs the platform's programs. It is empty if this machine runs them itself.
    emulator: &'static str,
}

/// The libraries that do not need Unix.
const WINDOWS_LIBRARIES: [&str; 8] = [
    "rivven-core-types",
    "rivven-transport",
    "rivven-swim",
    "rivven-raft-store",
    "rivven-isr",
    "rivven-segment-log",
    "rivven-placement",
    "rivven-consumer-groups",
];

/// An archiver that writes an empty file. For MSVC, a build script fails without its archive.
const EMPTY_ARCHIVE: &str = r#"#!/bin/sh
for word; do
  case $word in *.a) : >"${word#-out:}" ;; esac
done
"#;

const PLATFORMS: [Platform; 4] = [
    Platform {
        name: "aarch64",
        target: "aarch64-unknown-linux-gnu",
        compiler: Some("aarch64-linux-gnu-gcc"),
        emulator: "qemu-aarch64 -L /usr/aarch64-linux-gnu",
    },
    Platform {
        name: "musl",
        target: "x86_64-unknown-linux-musl",
        compiler: Some("musl-gcc"),
        emulator: "",
    },
    Platform {
        name: "macos",
        target: "aarch64-apple-darwin",
        compiler: None,
        emulator: "",
    },
    Platform {
        name: "windows",
        target: "x86_64-pc-windows-msvc",
        compiler: None,
        emulator: "",
    },
];

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let is_known = |word: &&String| PLATFORMS.iter().any(|platform| platform.name == **word);
    if let Some(word) = args.rest.iter().find(|word| !is_known(word)) {
        return Err(Failure::new(format!(
            "unknown platform {word:?}; see --help"
        )));
    }
    let toolchain = minimum_rust()?;
    let mut report = Report::new("platforms");
    for platform in &PLATFORMS {
        if !args.rest.is_empty() && !args.has(platform.name) {
            continue;
        }
        println!("platforms: {}", platform.target);
        if let Some(tool) = platform.missing_tool(&toolchain) {
            println!("SKIPPED {}: {tool} is not installed", platform.name);
            report.skipped.push(platform.name.to_owned());
            let case = format!("{} may be skipped", platform.name);
            report.check(case, !is_required(platform.name));
            continue;
        }
        let outcome = match platform.compiler {
            Some(compiler) => platform.run_demo(&toolchain, compiler),
            None => platform.check_libraries(&toolchain),
        };
        if let Err(failure) = &outcome {
            println!("error: {failure}");
        }
        report.check(platform.target, matches!(outcome, Ok(true)));
    }
    Ok(report)
}

/// The folder of the toolchain that `rust-version` names.
fn minimum_rust() -> Result<PathBuf, Failure> {
    let version = format!("{}.0", env!("CARGO_PKG_RUST_VERSION"));
    let of_rustup = || {
        let mut rustup = Process::new("rustup");
        output(rustup.args(["run", &version, "rustc", "--print", "sysroot"]))
    };
    let folder = std::env::var("RIVVEN_MINIMUM_RUST").or_else(|_| of_rustup())?;
    let folder = PathBuf::from(folder.trim());
    let found = output(Process::new(folder.join("bin/rustc")).arg("--version"))?;
    if found.starts_with(&format!("rustc {version} ")) {
        Ok(folder)
    } else {
        let found = found.trim();
        Err(Failure::new(format!(
            "expected Rust {version}, not {found}"
        )))
    }
}

impl Platform {
    fn missing_tool(&self, toolchain: &Path) -> Option<&'static str> {
        if !toolchain.join("lib/rustlib").join(self.target).is_dir() {
            return Some("its standard library");
        }
        let emulator = self.emulator.split_whitespace().next();
        let mut tools = self.compiler.into_iter().chain(emulator);
        tools.find(|tool| !works(Process::new(tool).arg("--version")))
    }

    fn cargo(&self, toolchain: &Path, command: &str) -> Result<Process, Failure> {
        let mut cargo = cargo_at(toolchain.join("bin/cargo"), &root()?);
        cargo.args([command, "--locked", "--quiet", "--target", self.target]);
        cargo.args(["--target-dir", "target/platforms"]);
        cargo.env("RUSTC", toolchain.join("bin/rustc"));
        // The gate's wrapper would run the Clippy of another Rust version.
        cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
        cargo.envs([("CARGO_PROFILE_DEV_DEBUG", "0"), ("CARGO_INCREMENTAL", "0")]);
        Ok(cargo)
    }

    fn run_demo(&self, toolchain: &Path, compiler: &str) -> Result<bool, Failure> {
        let mut build = self.cargo(toolchain, "build")?;
        build.args(["--package", "rivven-node", "--package", "rivven-cluster"]);
        build.args(["--features", "rivven-cluster/full"]);
        build.env("TARGET_CC", compiler);
        let mut demo = Process::new(test_tool("demo")?);
        if !self.emulator.is_empty() {
            let linker = format!("target.{}.linker='{compiler}'", self.target);
            build.args(["--config", &linker]);
            // Without optimisation, three emulated nodes keep two cores busy before any client comes.
            build.args(["--profile", "test"]);
            build.env("RUSTC_WRAPPER", root()?.join("xtask/rustc-wrapper"));
            // While the emulator translates new code, a node stalls for longer than a LAN's timeouts.
            demo.env("RIVVEN_PRESET", "wan");
        }
        let node = Programs::build(&mut build)?.path("rivven-node")?;
        let launcher = node.with_extension("sh");
        let command = format!("exec {} '{}' \"$@\"", self.emulator, node.display());
        files::write_script(&launcher, &format!("#!/bin/sh\n{command}\n"))?;
        run_process(demo.env("RIVVEN_NODE", launcher))
    }

    fn check_libraries(&self, toolchain: &Path) -> Result<bool, Failure> {
        let mut check = self.cargo(toolchain, "check")?;
        // The build scripts of the C libraries get a compiler that does nothing.
        check.envs(["TARGET_CC", "TARGET_CXX", "TARGET_AR"].map(|tool| (tool, "true")));
        if self.name == "windows" {
            let archiver = root()?.join("target/platforms/empty-archive.sh");
            files::write_script(&archiver, EMPTY_ARCHIVE)?;
            check.env("TARGET_AR", archiver);
            for package in WINDOWS_LIBRARIES {
                check.args(["--package", package]);
            }
            check.arg("--all-features");
        } else {
            for package in Workspace::load()?.published() {
                check.args(["--package", &package.name]);
            }
            check.args(["--features", "rivven-cluster/full"]);
        }
        run_process(&mut check)
    }
}
