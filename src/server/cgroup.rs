//! Finds the memory limit that cgroup v1 or v2 puts on this process.

use std::fs;
use std::path::{Component, Path, PathBuf};

use bytesize::ByteSize;

use super::mounts::{self, Mount};

/// Version 1 shows the absence of a limit as a number near 2^63, which depends on the page size.
const UNLIMITED: u64 = 1 << 60;

/// Above `memory.high`, the kernel does not kill a process but stalls it.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The tightest limit of the process's cgroup and its ancestors.
pub(super) fn memory_limit() -> Option<ByteSize> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    tightest(&memberships, &mounts::read(), |file| fs::read_to_string(file).ok()).map(ByteSize::b)
}

/// The statistics of the process's cgroup, if that has version 2.
pub(super) fn memory_stats() -> Option<PathBuf> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mounts = mounts::read();
    mounts.iter().filter(|mount| mount.kind == "cgroup2").find_map(|mount| {
        let file = mount.point.join(group_in(mount, &memberships)?).join("memory.stat");
        file.exists().then_some(file)
    })
}

fn tightest(
    memberships: &str,
    mounts: &[Mount],
    read: impl Fn(&Path) -> Option<String>,
) -> Option<u64> {
    let mut values = Vec::new();
    for mount in mounts {
        let Some(group) = group_in(mount, memberships) else { continue };
        for ancestor in group.ancestors() {
            let folder = mount.point.join(ancestor);
            values.extend(LIMIT_FILES.iter().filter_map(|name| read(&folder.join(name))));
        }

        // Version 1 also reports the limit of the ancestors that a container cannot see.
        let stats = read(&mount.point.join(group).join("memory.stat")).unwrap_or_default();
        let inherited =
            stats.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        values.extend(inherited.map(str::to_owned));
    }

    let limits = values.iter().filter_map(|value| value.trim().parse::<u64>().ok());
    limits.filter(|limit| *limit < UNLIMITED).min()
}

/// The path of the process's memory cgroup below `mount`, if it is there.
fn group_in<'a>(mount: &Mount, memberships: &'a str) -> Option<&'a Path> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let path = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_mounted = match mount.kind.as_str() {
            "cgroup2" => controllers.is_empty(),
            "cgroup" => has_memory(controllers) && has_memory(&mount.options),
            _ => false,
        };
        is_mounted.then_some(path)
    })?;

    let group = Path::new(path).strip_prefix(&mount.root).ok()?;
    let is_outside = group.components().any(|part| part == Component::ParentDir);
    (!is_outside).then_some(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "40 36 0:36 / /v1 rw - cgroup cgroup rw,cpu,memory\n";
    const V2: &str = "46 36 0:42 / /v2 rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";
    const V1_UNLIMITED: &str = "9223372036854771712\n";

    fn limit(memberships: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        tightest(memberships, &mounts::parse(mounts), |path| {
            let (_, text) = files.iter().find(|(name, _)| Path::new(name) == path)?;
            Some((*text).to_owned())
        })
    }

    #[test]
    fn version_2_takes_the_tightest_limit_of_the_ancestors() {
        let files = [
            ("/v2/pod/memory.max", "500\n"),
            ("/v2/pod/a:b/memory.max", "max\n"),
            ("/v2/pod/loose/memory.max", "900\n"),
            ("/v2/pod/throttled/memory.high", "300\n"),
        ];
        assert_eq!(limit("0::/pod/a:b\n", V2, &files), Some(500));
        assert_eq!(limit("0::/pod/loose\n", V2, &files), Some(500));
        assert_eq!(limit("0::/pod/throttled\n", V2, &files), Some(300));
        assert_eq!(limit("0::/other\n", V2, &files), None);
    }

    #[test]
    fn namespace_limits_only_the_processes_inside_it() {
        let files = [("/v2/memory.max", "500\n")];
        assert_eq!(limit("0::/\n", V2, &files), Some(500));
        assert_eq!(limit("0::/../other\n", V2, &files), None);
    }

    #[test]
    fn version_1_is_read_beside_an_empty_version_2() {
        let mounts = [V2, V1].concat();
        let files = [
            ("/v1/memory.limit_in_bytes", V1_UNLIMITED),
            ("/v1/a/memory.limit_in_bytes", "500\n"),
            ("/v1/a/b/memory.limit_in_bytes", V1_UNLIMITED),
        ];
        assert_eq!(limit("5:pids:/\n4:cpu,memory:/a/b\n0::/\n", &mounts, &files), Some(500));
        assert_eq!(limit("5:pids:/a\n4:cpu,memory:/\n0::/\n", &mounts, &files), None);
    }

    #[test]
    fn container_of_version_1_sees_the_limit_of_a_hidden_ancestor() {
        let mounts = r"40 36 0:36 /pods/a\134x2db /c\040g ro - cgroup cgroup rw,memory";
        let files = [
            ("/c g/memory.limit_in_bytes", "900\n"),
            ("/c g/memory.stat", "rss 1\nhierarchical_memory_limit 500\n"),
        ];
        assert_eq!(limit(r"4:memory:/pods/a\x2db", mounts, &files[..1]), Some(900));
        assert_eq!(limit(r"4:memory:/pods/a\x2db", mounts, &files), Some(500));
    }
}
