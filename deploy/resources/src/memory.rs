//! The memory of the process: how much it may use, and what its allocator retains.

use std::fs::read_to_string;
use std::hint::black_box;
use std::path::Path;

/// mimalloc returns blocks that another thread freed to their owner only at every so many slow allocations.
const ALLOCATIONS_PER_RECLAIM: usize = 100;
/// Allocations above 1 KiB always take mimalloc's slow path.
const SLOW_ALLOCATION_BYTES: usize = 2048;

/// Returns the memory limit of this process in bytes: the machine's memory, or its cgroup's limit if that is
/// lower. Returns `None` if the system reports neither.
#[must_use]
pub fn available() -> Option<usize> {
    limit(Path::new("/"))
}

/// Makes the buffers that this thread allocated, and others have freed, reusable. Takes a few microseconds.
///
/// A thread that produces large buffers for others must call this, or it retains up to 100 of them. The
/// allocator's own function for this has no safe binding.
pub fn reclaim_freed_buffers() {
    for _ in 0..ALLOCATIONS_PER_RECLAIM {
        black_box(Vec::<u8>::with_capacity(SLOW_ALLOCATION_BYTES));
    }
}

fn limit(root: &Path) -> Option<usize> {
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| cgroup_limit(root, line)).chain(installed(root)).min()
}

fn installed(root: &Path) -> Option<usize> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    kibibytes.trim().parse::<usize>().ok()?.checked_mul(1024)
}

/// Returns the limit for a line of `/proc/self/cgroup`: `NUMBER:CONTROLLERS:GROUP`, with no controllers in
/// version 2. The limits of ancestors apply too, and a container often has its own group mounted as the root.
fn cgroup_limit(root: &Path, line: &str) -> Option<usize> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, files): (&str, &[&str]) = match controllers {
        // Above `memory.high`, the kernel throttles the process until it barely runs.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let paths =
        groups.flat_map(|group| files.iter().map(move |file| root.join(mount).join(group).join(file)));
    let limits = paths.filter_map(|path| read_to_string(path).ok());
    // Without a limit, version 2 reports `max`.
    limits.filter_map(|limit| limit.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    /// Returns the limit on a system with these files.
    fn with(files: &[(&str, &str)]) -> Option<usize> {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (name, content) in files {
            let file = root.path().join(name);
            create_dir_all(file.parent().expect("a parent")).expect("creating the directory");
            write(file, content).expect("writing the file");
        }
        limit(root.path())
    }

    #[test]
    fn the_lowest_limit_applies() {
        let machine = ("proc/meminfo", "MemTotal:        2048 kB\nMemFree:         1024 kB\n");
        let v1 = "5:cpu,cpuacct:/a\n4:memory:/a/b\n0::/\n";
        let v2 = "0::/a/b\n";
        for (groups, limits, expected) in [
            (v2, &[][..], 2_097_152),
            (v2, &[("sys/fs/cgroup/a/b/memory.max", "1000\n")], 1000),
            (v2, &[("sys/fs/cgroup/a/b/memory.max", "max\n"), ("sys/fs/cgroup/a/memory.max", "900\n")], 900),
            (
                v2,
                &[("sys/fs/cgroup/a/b/memory.max", "1000\n"), ("sys/fs/cgroup/a/memory.high", "600\n")],
                600,
            ),
            (v2, &[("sys/fs/cgroup/a/b/memory.high", "max\n"), ("sys/fs/cgroup/a/memory.max", "900\n")], 900),
            (v2, &[("sys/fs/cgroup/a/b/memory.high", "500\n")], 500),
            // In a container.
            (v2, &[("sys/fs/cgroup/memory.max", "800\n")], 800),
            (v2, &[("sys/fs/cgroup/memory.max", "4000000\n")], 2_097_152),
            (v2, &[("sys/fs/cgroup/other/memory.max", "1\n")], 2_097_152),
            (v1, &[("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "700\n")], 700),
            (v1, &[("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n")], 2_097_152),
        ] {
            let files = [&[machine, ("proc/self/cgroup", groups)], limits].concat();
            assert_eq!(with(&files), Some(expected), "{files:?}");
        }
        assert_eq!(with(&[]), None);
    }
}
