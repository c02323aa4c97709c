//! Detects how much memory this process may use: that of the machine, or a lower cgroup limit.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the memory limit in bytes, or `None` if the system reports none, as outside Linux.
#[doc(hidden)]
pub fn detect() -> Option<u64> {
    detect_below(Path::new("/"))
}

fn detect_below(root: &Path) -> Option<u64> {
    let meminfo = read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let machine = meminfo.lines().find_map(|line| {
        let kib = line.strip_prefix("MemTotal:")?.strip_suffix("kB")?;
        kib.trim().parse::<u64>().ok()?.checked_mul(1024)
    });
    let cgroups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().filter_map(|line| cgroup_limit(root, line));
    limits.chain(machine).min()
}

/// The lowest limit of the cgroup that a line of `/proc/self/cgroup` names, and of its ancestors. In a container
/// the named path may not exist, and the mount point itself is the container's cgroup.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = if controllers.is_empty() {
        ("sys/fs/cgroup", "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
    } else {
        return None;
    };
    let limit = |cgroup: &Path| {
        let text = read_to_string(root.join(mount).join(cgroup).join(file)).ok()?;
        // The value "max" means no limit.
        text.trim().parse().ok()
    };
    Path::new(path.trim_start_matches('/'))
        .ancestors()
        .filter_map(limit)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detected(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        detect_below(root.path())
    }

    #[test]
    fn the_lowest_limit_of_machine_cgroup_and_ancestors_counts() {
        let machine = ("proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n");
        assert_eq!(detected(&[]), None);
        assert_eq!(detected(&[machine]), Some(8_192));
        let systemd_slice = [
            machine,
            ("proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("sys/fs/cgroup/a.slice/memory.max", "4096\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
        ];
        assert_eq!(detected(&systemd_slice), Some(4_096));
        let v1_container = |limit| {
            detected(&[
                machine,
                ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/abc\n0::/\n"),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", limit),
            ])
        };
        assert_eq!(v1_container("2048\n"), Some(2_048));
        assert_eq!(v1_container("9223372036854771712\n"), Some(8_192));
    }
}
