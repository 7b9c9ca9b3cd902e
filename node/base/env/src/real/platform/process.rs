//! What a process gets from the kernel, and what it has used.

use std::{collections::BTreeMap, io, process::Command, time::Duration};

use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    time::{ClockId, clock_gettime},
};

use super::Platform;
#[cfg(target_os = "linux")]
use super::procfs;

/// `OPEN_MAX` of macOS. Its hard limit is usually "unlimited", but the kernel has another one, which may be this low.
const PORTABLE_DESCRIPTORS: u64 = 10_240;

/// What a process has used so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// User and system time of all threads, including those that have ended. It is usually counted in ticks of 10 ms.
    pub cpu: Duration,
    /// Resident memory, bytes.
    pub rss: u64,
}

impl Platform {
    /// Fill `bytes` from the kernel's generator. A node must not run without randomness, so a failure panics.
    pub(in crate::real) fn fill_randomly(self, bytes: &mut [u8]) {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => {
                let mut rest = bytes;
                while !rest.is_empty() {
                    // The kernel may answer a large request in part, or a signal may interrupt the call. No other error
                    // is possible on a kernel that Rust supports.
                    match rustix::rand::getrandom(&mut *rest, rustix::rand::GetRandomFlags::empty()) {
                        Ok(filled) => rest = &mut rest[filled..],
                        Err(rustix::io::Errno::INTR) => {}
                        Err(error) => panic!("the kernel gives no random bytes: {error}"),
                    }
                }
            }
            Self::Portable => {
                let random = crate::real::crypto().secure_random;
                random.fill(bytes).expect("the kernel gives random bytes");
            }
        }
    }

    /// Raise the limit on file descriptors as far as the system grants, and return it. `None` if there is no limit.
    #[must_use]
    pub fn raise_descriptor_limit(self) -> Option<u64> {
        // The soft limit is often 1,024 or less for the sake of old programs; raising it needs no privilege.
        let granted = getrlimit(Resource::Nofile);
        let wanted = self.most_descriptors(granted);
        setrlimit(Resource::Nofile, Rlimit { current: wanted, ..granted })
            .map_or(granted.current, |()| wanted)
    }

    fn most_descriptors(self, granted: Rlimit) -> Option<u64> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => granted.maximum,
            Self::Portable => {
                Some(granted.maximum.unwrap_or(u64::MAX).min(PORTABLE_DESCRIPTORS).max(granted.current?))
            }
        }
    }

    /// Make the calling thread's sleeps end within microseconds of their due time, where the kernel agrees.
    pub fn sharpen_sleep(self) {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => _ = rustix::thread::set_current_timer_slack(std::num::NonZero::new(1)),
            Self::Portable => {}
        }
    }

    /// The usage of the process `pid`, or of this one.
    ///
    /// # Errors
    /// There is no such process, or the system has no `/proc` or no `ps`.
    pub fn usage(self, pid: Option<u32>) -> io::Result<Usage> {
        match (self, pid) {
            #[cfg(target_os = "linux")]
            (Self::Linux, _) => procfs::usage(pid).map(|(cpu, rss)| Usage { cpu, rss }),
            (Self::Portable, Some(pid)) => ask_ps(pid),
            (Self::Portable, None) => {
                let cpu = clock_gettime(ClockId::ProcessCPUTime).try_into().map_err(io::Error::other)?;
                Ok(Usage { cpu, ..ask_ps(std::process::id())? })
            }
        }
    }

    /// The processes of a group, each with its parent if it is a mere fork of that. Empty if the platform does not tell.
    #[must_use]
    pub fn process_group(self, group: u32) -> BTreeMap<i32, Option<i32>> {
        match (self, group) {
            #[cfg(target_os = "linux")]
            (Self::Linux, group) => procfs::process_group(group),
            (Self::Portable, _) => BTreeMap::new(),
        }
    }

    /// The load averages of the machine over 1, 5 and 15 minutes, if the platform tells them.
    #[must_use]
    pub fn load_average(self) -> Option<[f64; 3]> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => procfs::load_average(),
            Self::Portable => None,
        }
    }
}

fn ask_ps(pid: u32) -> io::Result<Usage> {
    let output = Command::new("ps")
        .args(["-o", "time=", "-o", "rss=", "-p", &pid.to_string()])
        .env("LC_ALL", "C")
        .output();
    let output = output.map_err(|error| io::Error::new(error.kind(), format!("cannot start ps: {error}")))?;
    usage_in(&String::from_utf8_lossy(&output.stdout))
        .ok_or_else(|| io::Error::other(format!("ps tells nothing of {pid}: is the process running?")))
}

/// Parse a time and a number of KiB. The time is `[DAYS-]HH:MM:SS` in POSIX, and `MINUTES:SS.CC` on macOS.
fn usage_in(row: &str) -> Option<Usage> {
    let [time, kib] = Vec::from_iter(row.split_whitespace())[..] else { return None };
    let parts = time.rsplit([':', '-']).zip([1.0, 60.0, 3600.0, 86_400.0]);
    let seconds: Option<f64> = parts.map(|(part, unit)| Some(part.parse::<f64>().ok()? * unit)).sum();
    Some(Usage {
        cpu: Duration::try_from_secs_f64(seconds?).ok()?,
        rss: kib.parse::<u64>().ok()?.checked_mul(1024)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_portable_limit_on_descriptors_is_finite_and_never_lowered() {
        for (current, maximum, expected) in [
            (Some(256), None, Some(10_240)),
            (Some(256), Some(4096), Some(4096)),
            (Some(65_536), None, Some(65_536)),
            (None, None, None),
        ] {
            assert_eq!(Platform::Portable.most_descriptors(Rlimit { current, maximum }), expected);
        }
    }

    #[test]
    fn the_limit_on_descriptors_that_is_told_is_in_force() {
        for platform in Platform::ALL.iter().rev() {
            assert_eq!(
                platform.raise_descriptor_limit(),
                getrlimit(Resource::Nofile).current,
                "{platform:?}"
            );
        }
    }

    #[test]
    fn both_forms_of_the_time_in_ps_are_understood() {
        for (row, millis) in
            [("  0:01.25   12\n", 1250), ("61:00.50 12", 3_660_500), ("1-01:01:01 12", 90_061_000)]
        {
            assert_eq!(
                usage_in(row),
                Some(Usage { cpu: Duration::from_millis(millis), rss: 12 * 1024 }),
                "{row}"
            );
        }
        for row in ["", "0:01", "soon 12", "0:01 much"] {
            assert_eq!(usage_in(row), None, "{row}");
        }
    }

    #[test]
    fn this_process_can_be_read_and_an_absent_one_cannot() {
        for &platform in Platform::ALL {
            if platform == Platform::Portable && Command::new("ps").output().is_err() {
                assert!(
                    std::env::var_os("CI").is_none_or(|it| it.is_empty()),
                    "CI skips no test, but ps is missing"
                );
                // The test harness would capture the output of `eprintln!`.
                drop(io::Write::write_all(&mut io::stderr(), b"SKIPPED portable_usage: ps is missing\n"));
                continue;
            }
            for pid in [None, Some(std::process::id())] {
                assert!(platform.usage(pid).unwrap().rss > 0, "{platform:?}");
            }
            assert!(platform.usage(Some(u32::MAX)).is_err(), "{platform:?}");
        }
    }
}
