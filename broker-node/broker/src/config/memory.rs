//! How much memory the process may use, and the limits that follow from it.

use std::fs::read_to_string;
use std::path::Path;

use super::Limits;

const GIB: usize = 1024 * 1024 * 1024;

/// The defaults for a process that may use so many bytes. Each is made for a certain size of memory, and smaller in proportion
/// where there is less. Then all of them together take less than nine tenths of the memory when they are reached: an idle connection
/// costs 16 KiB, the kernel's part included, one in its handshake 10 KiB more, and a session whose client is away 3 KiB.
pub(super) fn limits(memory: usize) -> Limits {
    let part = |default: usize, made_for: usize| {
        let part = default as u128 * memory.min(made_for) as u128 / made_for as u128;
        usize::try_from(part).unwrap_or(default).max(1)
    };
    let limits = Limits::default();
    Limits {
        connections_max: part(limits.connections_max, 32 * GIB),
        sessions_away_max: part(limits.sessions_away_max, 32 * GIB),
        handshakes_max: part(limits.handshakes_max, 2 * GIB),
        outbound_bytes_max: part(limits.outbound_bytes_max, 16 * GIB),
        queued_bytes_max: part(limits.queued_bytes_max, 8 * GIB),
        retained_messages_max: part(limits.retained_messages_max, 8 * GIB),
        retained_bytes_max: part(limits.retained_bytes_max, 8 * GIB),
        mesh_queue_bytes_max: part(limits.mesh_queue_bytes_max, 4 * GIB),
        lookups_cached_max: part(limits.lookups_cached_max, 8 * GIB),
        identities_cached_max: part(limits.identities_cached_max, 8 * GIB),
        ..limits
    }
}

/// Logs the limits that follow from the memory, as they are in force.
pub(super) fn tell(memory: usize, limits: &Limits) {
    tracing::info!(
        memory,
        connections_max = limits.connections_max,
        sessions_away_max = limits.sessions_away_max,
        handshakes_max = limits.handshakes_max,
        outbound_bytes_max = limits.outbound_bytes_max,
        queued_bytes_max = limits.queued_bytes_max,
        retained_messages_max = limits.retained_messages_max,
        retained_bytes_max = limits.retained_bytes_max,
        mesh_queue_bytes_max = limits.mesh_queue_bytes_max,
        lookups_cached_max = limits.lookups_cached_max,
        identities_cached_max = limits.identities_cached_max,
        "limits by memory"
    );
}

/// Bytes that the process may use: what the machine has, or less where a control group allows less. `None` where the system doesn't
/// say. `root` is `/`, but for tests.
pub(super) fn available(root: &Path) -> Option<usize> {
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| allowed(root, line)).chain(installed(root)).min()
}

/// What the machine has.
fn installed(root: &Path) -> Option<usize> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    kibibytes.trim().parse::<usize>().ok()?.checked_mul(1024)
}

/// What a line of `/proc/self/cgroup` allows: `NUMBER:CONTROLLERS:GROUP`, without controllers in version 2. Each group is bound by
/// those above it too. In a container its own group is often mounted as the topmost one, whatever its name.
fn allowed(root: &Path, line: &str) -> Option<usize> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return None,
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let limits = groups.filter_map(|group| read_to_string(root.join(mount).join(group).join(file)).ok());
    // Without a limit, version 2 says `max`.
    limits.filter_map(|limit| limit.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    /// What a process may use on a system with these files.
    fn with(files: &[(&str, &str)]) -> Option<usize> {
        let root = tempfile::tempdir().expect("a folder");
        for (name, content) in files {
            let file = root.path().join(name);
            create_dir_all(file.parent().expect("it is in a folder")).expect("it is made");
            write(file, content).expect("it is written");
        }
        available(root.path())
    }

    #[test]
    fn the_least_of_machine_and_control_groups_counts() {
        let machine = ("proc/meminfo", "MemTotal:        2048 kB\nMemFree:         1024 kB\n");
        let (v1, v2) = ("5:cpu,cpuacct:/a\n4:memory:/a/b\n0::/\n", "0::/a/b\n");
        for (groups, limits, expected) in [
            (v2, &[][..], 2_097_152),
            (v2, &[("sys/fs/cgroup/a/b/memory.max", "1000\n")], 1000),
            (v2, &[("sys/fs/cgroup/a/b/memory.max", "max\n"), ("sys/fs/cgroup/a/memory.max", "900\n")], 900),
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

    #[test]
    fn with_enough_memory_the_limits_are_the_defaults() {
        assert_eq!(limits(32 * GIB), Limits::default());
        assert_eq!(limits(usize::MAX), Limits::default());
        let of_a_pod = limits(GIB);
        assert_eq!((of_a_pod.connections_max, of_a_pod.queued_bytes_max), (31_250, GIB / 8));
        assert_eq!(limits(0).connections_max, 1, "semaphores and caches need a place");
    }
}
