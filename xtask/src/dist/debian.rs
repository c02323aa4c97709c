//! The Debian package: the archive's files, the systemd unit and a configuration.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use super::contents::{DOCUMENTS, LICENCE, NODE};
use super::{Release, VERSION, make_readable};
use crate::process::output;
use crate::{Failure, files};

pub(super) fn build(release: &Release, prefix: &Path) -> Result<PathBuf, Failure> {
    let tree = release.work.join("deb");
    let usr = tree.join("usr");
    files::copy_tree(prefix, &usr)?;
    let documents = usr.join(DOCUMENTS);
    files::copy(&documents.join(LICENCE), &documents.join("copyright"))?;
    files::remove(&documents.join(LICENCE))?;
    // Debian's zsh does not look in site-functions below /usr.
    let zsh = usr.join("share/zsh");
    let moved = std::fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"));
    moved.map_err(files::failure(&zsh))?;

    let deployment = release.root.join("docs/deployment");
    let unit = files::read(&deployment.join("rivven-node.service"))?;
    let unit = unit.replace("=/usr/local/bin/", "=/usr/bin/");
    files::write(&tree.join("lib/systemd/system/rivven-node.service"), &unit)?;
    let config = tree.join("etc/rivven/node.yaml");
    files::copy(&deployment.join("node.yaml"), &config)?;

    let control = tree.join("DEBIAN/control");
    files::copy_tree(
        &release.root.join("xtask/dist/debian"),
        &tree.join("DEBIAN"),
    )?;
    let architecture = output(Process::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let size = output(
        Process::new("du")
            .args(["-sk", "--apparent-size"])
            .arg(&tree),
    )?;
    let fields = files::read(&control)?
        .replace("@VERSION@", VERSION)
        .replace("@ADDRESS@", &release.address)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@SIZE@", size.split('\t').next().unwrap_or_default())
        .replace("@LIBRARIES@", &libraries(release, &usr.join(NODE))?);
    files::write(&control, &fields)?;
    let mut sums = Process::new("sh");
    sums.args(["-c", "find lib usr -type f | LC_ALL=C sort | xargs md5sum"]);
    files::write(
        &tree.join("DEBIAN/md5sums"),
        &output(sums.current_dir(&tree))?,
    )?;
    make_readable(&tree)?;

    let name = format!("rivven-node_{VERSION}_{architecture}.deb");
    let package = release.out.join(name);
    let mut build = Process::new("dpkg-deb");
    build.env("SOURCE_DATE_EPOCH", &release.time);
    build.args(["--root-owner-group", "-Zzstd", "-z12", "--build"]);
    output(build.arg(&tree).arg(&package))?;
    Ok(package)
}

/// The packages of the C libraries that the node needs, each after a comma.
fn libraries(release: &Release, node: &Path) -> Result<String, Failure> {
    // dpkg-shlibdeps expects to run in a source package.
    files::write(&release.work.join("debian/control"), "")?;
    let mut find = Process::new("dpkg-shlibdeps");
    // The loader may prefer the libraries of a newer GCC, which belong to no package.
    find.arg(format!("-l/usr/lib/{}-linux-gnu", release.architecture()));
    let found = output(find.current_dir(&release.work).arg("-O").arg(node))?;
    let found = found.trim().strip_prefix("shlibs:Depends=");
    Ok(found.map(|list| format!(", {list}")).unwrap_or_default())
}

/// The address in a value of DEBEMAIL, which may also have the form `NAME <ADDRESS>`.
pub(super) fn bare_address(value: &str) -> Result<&str, Failure> {
    let address = value
        .rsplit(['<', '>', ' '])
        .find(|part| part.contains('@'));
    address.ok_or_else(|| Failure::new(format!("{value:?} is no e-mail address; set DEBEMAIL")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_maintainer_needs_an_address() {
        for value in ["team@example.org", "The Team <team@example.org>"] {
            assert_eq!(bare_address(value).unwrap(), "team@example.org");
        }
        assert!(bare_address("The Team").is_err());
    }
}
