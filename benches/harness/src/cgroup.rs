//! CPU limits for processes that a benchmark started, using cgroup v1 or v2.
//!
//! Each process gets a new cgroup directly below the benchmark's own. A watchdog process removes
//! these cgroups when its standard input closes, so they go away even if the benchmark is killed.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::Fault;

/// The smallest quota per period that the kernel accepts.
pub(crate) const MIN_QUOTA: Duration = Duration::from_millis(1);

/// Waits for the end of its input, then empties and removes the cgroups `$1-*`, trying each for
/// five seconds. `$2` is the file that lists a cgroup's threads. `$3`, unless empty, is the
/// `cgroup.subtree_control` file to restore.
const WATCHDOG: &str = r#"
trap '' HUP INT TERM
read -r _
for group in "$1"-*; do
  tries=0
  while [ -d "$group" ] && ! rmdir "$group" 2>/dev/null; do
    tries=$((tries + 1))
    if [ "$tries" -gt 100 ]; then echo "cannot remove the cgroup $group" >&2; break; fi
    while read -r id; do [ "$id" -gt 0 ] && kill -KILL "$id" 2>/dev/null; done <"$group/$2"
    sleep 0.05
  done
done
[ -z "$3" ] || echo -cpu >"$3"
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// One cgroup per process. Dropping this value kills the processes and removes the cgroups.
#[derive(Debug)]
pub struct Cgroups {
    version: Version,
    groups: Vec<PathBuf>,
    watchdog: Child,
}

/// A cgroup's scheduler counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Throttling {
    periods: u64,
    throttled: u64,
}

impl Throttling {
    /// Returns the share of the periods since `before` in which the cgroup ran out of quota.
    pub(crate) fn share_since(self, before: Self) -> f64 {
        (self.throttled - before.throttled) as f64 / (self.periods - before.periods).max(1) as f64
    }
}

impl Cgroups {
    /// Moves each of these child processes into a new cgroup, without a limit yet.
    ///
    /// # Errors
    /// The system has no CPU controller, or this user may not create cgroups.
    pub fn new(processes: &[u32]) -> Result<Self, Fault> {
        let memberships = read(Path::new("/proc/self/cgroup"))?;
        let mounts = read(Path::new("/proc/self/mountinfo"))?;
        let (version, own) = locate(&memberships, &mounts).ok_or("no CPU controller is mounted")?;
        let subtree_control = own.join("cgroup.subtree_control");
        let must_enable = version == Version::V2 && !lists_cpu(&read(&subtree_control)?);
        if must_enable {
            if !lists_cpu(&read(&own.join("cgroup.controllers"))?) {
                return Err("the CPU controller is not delegated to this cgroup".into());
            }
            // Changes nothing, but fails without the permission that the watchdog would need.
            write(&subtree_control, "-cpu")?;
        }
        let prefix = format!("ringlock-bench-{:016x}", rand::random::<u64>());
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG, "sh"])
            .arg(own.join(&prefix))
            .arg(match version {
                Version::V1 => "tasks",
                Version::V2 => "cgroup.threads",
            })
            .args(must_enable.then_some(&subtree_control))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // A signal to the benchmark's process group must not reach the watchdog.
            .process_group(0)
            .spawn()?;
        let groups = processes
            .iter()
            .map(|id| own.join(format!("{prefix}-{id}")));
        let cgroups = Self {
            version,
            groups: groups.collect(),
            watchdog,
        };
        if must_enable {
            write(&subtree_control, "+cpu")?;
        }
        for group in &cgroups.groups {
            fs::create_dir(group).map_err(|error| format!("{}: {error}", own.display()))?;
            if version == Version::V2 {
                // A v2 cgroup that has processes can pass controllers to threaded children only.
                write(&group.join("cgroup.type"), "threaded")?;
            }
        }
        // Fails on a kernel without CPU bandwidth control.
        cgroups.lift_limit(cgroups.groups.len())?;
        for (group, id) in cgroups.groups.iter().zip(processes) {
            write(&group.join("cgroup.procs"), &id.to_string())?;
        }
        Ok(cgroups)
    }

    /// Limits each process to `quota` of CPU time per `period`.
    ///
    /// # Errors
    /// The kernel rejects the values.
    pub fn limit(&self, quota: Duration, period: Duration) -> Result<(), Fault> {
        let (quota, period) = (quota.as_micros(), period.as_micros());
        match self.version {
            Version::V1 => {
                self.set("cpu.cfs_period_us", &period.to_string())?;
                self.set("cpu.cfs_quota_us", &quota.to_string())
            }
            Version::V2 => self.set("cpu.max", &format!("{quota} {period}")),
        }
    }

    /// Lifts the limit of the first `count` cgroups.
    pub(crate) fn lift_limit(&self, count: usize) -> Result<(), Fault> {
        let (file, value) = match self.version {
            Version::V1 => ("cpu.cfs_quota_us", "-1"),
            Version::V2 => ("cpu.max", "max"),
        };
        let mut groups = self.groups.iter().take(count);
        groups.try_for_each(|group| write(&group.join(file), value))
    }

    /// Returns the counters of each cgroup, in the order of the processes.
    pub(crate) fn throttling(&self) -> Result<Vec<Throttling>, Fault> {
        let counters = |group: &PathBuf| {
            let stat = read(&group.join("cpu.stat"))?;
            let counter = |name: &str| {
                let value = stat.lines().find_map(|line| line.strip_prefix(name));
                let value = value.and_then(|value| value.trim().parse().ok());
                value.ok_or_else(|| format!("cpu.stat has no {name}"))
            };
            Ok(Throttling {
                periods: counter("nr_periods")?,
                throttled: counter("nr_throttled")?,
            })
        };
        self.groups.iter().map(counters).collect()
    }

    fn set(&self, file: &str, value: &str) -> Result<(), Fault> {
        let mut groups = self.groups.iter();
        groups.try_for_each(|group| write(&group.join(file), value))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        // `wait` closes the watchdog's input first. The watchdog prints its own errors.
        let _ = self.watchdog.wait();
    }
}

/// Finds the directory of this process's CPU cgroup, given the contents of `/proc/self/cgroup`
/// and `/proc/self/mountinfo`. On a hybrid system, a controller listed for v1 is absent from v2.
fn locate(memberships: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let membership = |is_wanted: fn(&str) -> bool| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            is_wanted(controllers).then_some(path)
        })
    };
    let (version, path) = match membership(lists_cpu) {
        Some(path) => (Version::V1, path),
        None => (Version::V2, membership(str::is_empty)?),
    };
    mounts.lines().find_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let is_wanted = match version {
            Version::V1 => filesystem.starts_with("cgroup ") && lists_cpu(filesystem),
            Version::V2 => filesystem.starts_with("cgroup2 "),
        };
        let mut fields = mount.split(' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        // A container may mount only its own part of the hierarchy.
        let relative = Path::new(path).strip_prefix(root).ok()?;
        let is_inside = !relative.starts_with("..");
        (is_wanted && is_inside).then(|| (version, Path::new(mount_point).join(relative)))
    })
}

fn lists_cpu(controllers: &str) -> bool {
    controllers
        .split([',', ' ', '\n'])
        .any(|name| name == "cpu")
}

fn read(file: &Path) -> Result<String, Fault> {
    fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()).into())
}

fn write(file: &Path, value: &str) -> Result<(), Fault> {
    fs::write(file, value).map_err(|error| format!("{}: {error}", file.display()).into())
}

#[cfg(test)]
mod tests {
    use ringlock_test_support::{TEST_TIMEOUT, wait_until};

    use super::*;

    const MOUNTS: &str = "\
        39 36 0:35 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n\
        37 36 0:33 /pod /cg/cpu rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
        46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n";

    #[test]
    fn the_own_cgroup_is_found_in_either_version() {
        let hybrid = locate("3:cpuset:/\n1:cpu,cpuacct:/pod/job\n0::/user\n", MOUNTS);
        assert_eq!(hybrid, Some((Version::V1, "/cg/cpu/job".into())));
        let unified = locate("0::/user/job\n", MOUNTS);
        assert_eq!(unified, Some((Version::V2, "/cg/unified/user/job".into())));
    }

    #[test]
    fn no_other_cgroup_stands_in_for_one_that_is_not_mounted() {
        for memberships in ["1:cpu:/other\n0::/\n", "0::/../other\n", "3:cpuset:/\n"] {
            assert_eq!(locate(memberships, MOUNTS), None, "{memberships}");
        }
    }

    #[test]
    fn a_busy_process_is_throttled_and_its_cgroup_is_removed() {
        let busy_loop = "i=0; while [ $i -lt 9000000 ]; do i=$((i + 1)); done";
        let mut child = Command::new("/bin/sh")
            .args(["-c", busy_loop])
            .spawn()
            .unwrap();
        match Cgroups::new(&[child.id()]) {
            Ok(cgroups) => {
                cgroups.limit(MIN_QUOTA, 50 * MIN_QUOTA).unwrap();
                let is_throttled = || cgroups.throttling().unwrap()[0].throttled > 0;
                wait_until(TEST_TIMEOUT, "the loop is throttled", is_throttled);
                let group = cgroups.groups[0].clone();
                drop(cgroups);
                assert!(!group.exists());
            }
            Err(reason) => {
                println!("skipped, cgroups are unavailable: {reason}");
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
    }
}
