//! The OCI image: the node, its C libraries and the CA certificates, on no base image.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use serde_json::{Value, json};

use super::contents::{DOCUMENTS, NODE, NOTICES};
use super::{Release, VERSION, make_readable};
use crate::process::{output, run_captured};
use crate::{Failure, files};

const SETTINGS: [(&str, &str); 3] = [
    (
        "etc/passwd",
        "root:x:0:0::/:/sbin/nologin\nrivven:x:10001:10001::/var/lib/rivven:/sbin/nologin\n",
    ),
    ("etc/group", "root:x:0:\nrivven:x:10001:\n"),
    // Since version 2.34, the C library itself contains these two sources.
    ("etc/nsswitch.conf", "passwd: files\nhosts: files dns\n"),
];
/// Mozilla's CAs. The machine's own bundle may have further ones, which users must not get.
const PUBLIC_CAS: &str = "/usr/share/ca-certificates/mozilla";

pub(super) fn build(release: &Release, prefix: &Path) -> Result<PathBuf, Failure> {
    let context = release.work.join("image");
    fill(&context, prefix)?;
    let name = format!("localhost/rivven-node:{VERSION}");
    // The storage is private, so the run neither uses nor changes the builder's images.
    let buildah = || {
        let mut buildah = Process::new("buildah");
        buildah.current_dir(&release.work);
        buildah.arg("--root").arg(release.work.join("storage"));
        buildah.args(["--runroot", "run", "--storage-driver", "vfs"]);
        buildah
    };
    let policy = json!({"default": [{"type": "insecureAcceptAnything"}]});
    files::write(&release.work.join("policy.json"), &policy.to_string())?;
    let mut build = buildah();
    build.args(["build", "--pull=never", "--isolation=chroot"]);
    build.args(["--signature-policy=policy.json", "--identity-label=false"]);
    build.args(["--timestamp", &release.time, "--tag", &name]);
    for (key, value) in [
        ("title", "rivven-node"),
        ("version", VERSION),
        ("licenses", "Apache-2.0"),
    ] {
        build.arg(format!("--label=org.opencontainers.image.{key}={value}"));
    }
    let containerfile = release.root.join("docs/deployment/Containerfile");
    output(build.arg("--file").arg(containerfile).arg(&context))?;
    let mut push = buildah();
    push.args(["push", "--signature-policy=policy.json"]);
    push.arg("--compression-format=zstd");
    output(push.arg(&name).arg(format!("oci:layout:{name}")))?;
    output(buildah().args(["rmi", "--all"]))?;

    let (layout, image) = (release.work.join("layout"), release.artefact("image.tar"));
    recompress(&layout)?;
    add_docker_manifest(&layout, &name)?;
    make_readable(&layout)?;
    let entries = files::list(&layout);
    let entries = entries.iter().map(|path| files::name(path));
    output(release.tar(&layout, &image).args(entries))?;
    Ok(image)
}

fn blob(descriptor: &Value) -> String {
    let digest = descriptor["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}

/// Names a changed blob after its content again.
fn update(layout: &Path, descriptor: &mut Value) -> Result<(), Failure> {
    let path = layout.join(blob(descriptor));
    let sum = output(Process::new("sha256sum").arg(&path))?;
    descriptor["digest"] = json!(format!(
        "sha256:{}",
        sum.split(' ').next().unwrap_or_default()
    ));
    descriptor["size"] = json!(path.metadata().map_err(files::failure(&path))?.len());
    std::fs::rename(&path, layout.join(blob(descriptor))).map_err(files::failure(&path))
}

/// Compresses the layers with the program `zstd`. Its best level gives a smaller image than buildah's.
fn recompress(layout: &Path) -> Result<(), Failure> {
    let (index_path, plain) = (layout.join("index.json"), layout.join("layer.tar"));
    let mut index: Value = serde_json::from_str(&files::read(&index_path)?)?;
    let manifest_path = layout.join(blob(&index["manifests"][0]));
    let mut manifest: Value = serde_json::from_str(&files::read(&manifest_path)?)?;
    let zstd = |options: &str, from: &Path, to: &Path| {
        output(
            Process::new("zstd")
                .args(options.split(' '))
                .args(["--rm", "-o"])
                .args([to, from]),
        )
    };
    for layer in manifest["layers"].as_array_mut().into_iter().flatten() {
        let path = layout.join(blob(layer));
        zstd("--decompress", &path, &plain)?;
        zstd("--ultra -21 --single-thread", &plain, &path)?;
        update(layout, layer)?;
    }
    files::write(&manifest_path, &manifest.to_string())?;
    update(layout, &mut index["manifests"][0])?;
    files::write(&index_path, &index.to_string())
}

/// Writes the folders `root` and `volume` that the Containerfile copies.
fn fill(context: &Path, prefix: &Path) -> Result<(), Failure> {
    let root = context.join("root");
    files::copy(&prefix.join(NODE), &root.join("usr/local").join(NODE))?;
    for name in NOTICES.map(|name| Path::new(DOCUMENTS).join(name)) {
        files::copy(&prefix.join(&name), &root.join("usr").join(&name))?;
    }
    for (path, text) in SETTINGS {
        files::write(&root.join(path), text)?;
    }
    let authorities = files::list(Path::new(PUBLIC_CAS));
    if authorities.is_empty() {
        return Err(Failure::new("the package ca-certificates is not installed"));
    }
    let bundle = authorities.iter().map(|path| files::read(path));
    let bundle = bundle.collect::<Result<Vec<_>, _>>()?.join("\n");
    files::write(&root.join("etc/ssl/certs/ca-certificates.crt"), &bundle)?;

    let mut packages = BTreeSet::from(["ca-certificates".to_owned()]);
    // The loader may prefer the libraries of a newer GCC, which belong to no package.
    let packaged = format!("/lib/{}-linux-gnu", std::env::consts::ARCH);
    let mut ldd = Process::new("ldd");
    ldd.env("LD_LIBRARY_PATH", packaged);
    // `ldd` may fail for a static program, which needs no library.
    let (_, libraries) = run_captured(ldd.arg(prefix.join(NODE)))?;
    for library in libraries.split_whitespace() {
        if let Some(inside) = library.strip_prefix('/') {
            files::copy(Path::new(library), &root.join(inside))?;
            packages.insert(package_of(inside)?);
        }
    }
    for package in packages {
        let name = package.split(':').next().unwrap_or_default();
        let copyright = format!("usr/share/doc/{name}/copyright");
        files::copy(&Path::new("/").join(&copyright), &root.join(&copyright))?;
        // Scanners for vulnerabilities read the packages' versions here.
        let status = output(Process::new("dpkg-query").args(["--status", &package]))?;
        files::write(&root.join("var/lib/dpkg/status.d").join(name), &status)?;
    }
    let system = Path::new("/etc/os-release");
    files::copy(system, &root.join("etc/os-release"))?;

    let folders = [("root/tmp", 0o1777), ("volume/rivven", 0o700)];
    make_readable(context)?;
    for (folder, mode) in folders.map(|(folder, mode)| (context.join(folder), mode)) {
        files::recreate(&folder)?;
        let set = std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(mode));
        set.map_err(files::failure(&folder))?;
    }
    Ok(())
}

/// The Debian package that has installed `path`, in the root or below `/usr`.
fn package_of(path: &str) -> Result<String, Failure> {
    let owner =
        |prefix| output(Process::new("dpkg-query").args(["-S", &format!("{prefix}{path}")]));
    let found = owner("/").or_else(|_| owner("/usr/"))?;
    let mut owners = found.lines().filter(|line| !line.starts_with("diversion "));
    let package = owners.find_map(|line| line.split(": ").next());
    let unknown = || Failure::new(format!("no package has installed /{path}"));
    package.map(str::to_owned).ok_or_else(unknown)
}

/// Adds the index that `docker load` needs unless Docker stores its images in containerd.
fn add_docker_manifest(layout: &Path, name: &str) -> Result<(), Failure> {
    let read = |path: &str| -> Result<Value, Failure> {
        Ok(serde_json::from_str(&files::read(&layout.join(path))?)?)
    };
    let manifest = read(&blob(&read("index.json")?["manifests"][0]))?;
    let layers = manifest["layers"].as_array().into_iter().flatten();
    let layers: Vec<String> = layers.map(blob).collect();
    let config = blob(&manifest["config"]);
    let index = json!([{"Config": config, "RepoTags": [name], "Layers": layers}]);
    files::write(&layout.join("manifest.json"), &index.to_string())
}
