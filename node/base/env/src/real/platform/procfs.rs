//! What Linux tells under `/proc`.

use std::{collections::BTreeMap, fs, io, time::Duration};

/// CPU time and resident bytes of the process `pid`, or of this one.
pub(super) fn usage(pid: Option<u32>) -> io::Result<(Duration, u64)> {
    let dir = pid.map_or_else(|| "/proc/self".to_owned(), |pid| format!("/proc/{pid}"));
    let read = |name: &str| {
        fs::read_to_string(format!("{dir}/{name}")).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot read {dir}/{name}: is the process running?: {error}"),
            )
        })
    };
    let ticks =
        cpu_ticks(&read("stat")?).ok_or_else(|| io::Error::other(format!("{dir}/stat is not understood")))?;
    let rss = resident_bytes(&read("status")?)
        .ok_or_else(|| io::Error::other(format!("{dir}/status has no VmRSS")))?;
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    Ok((Duration::from_secs(ticks) / u32::try_from(per_second).unwrap_or(100), rss))
}

pub(super) fn next_keep_alive(local_port: u16, remote_port: u16) -> Option<Duration> {
    /// The kernel's tables of TCP sockets. Some runtimes reach an IPv4 address through an IPv6 socket.
    const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
    let mut tables = TABLES.iter().filter_map(|path| fs::read_to_string(path).ok());
    tables.find_map(|table| table.lines().find_map(|row| keep_alive_in(row, local_port, remote_port)))
}

fn keep_alive_in(row: &str, local_port: u16, remote_port: u16) -> Option<Duration> {
    /// How the kernel's tables name the keep-alive timer, and the unit in which they give its time.
    const KEEP_ALIVE: &str = "02:";
    const TICK: Duration = Duration::from_millis(10);
    let [_, local, remote, _, _, timer, ..] = Vec::from_iter(row.split_whitespace())[..] else { return None };
    let has_port = |address: &str, port: u16| address.ends_with(&format!(":{port:04X}"));
    let is_wanted = has_port(local, local_port) && has_port(remote, remote_port);
    let ticks = timer.strip_prefix(KEEP_ALIVE).filter(|_| is_wanted)?;
    Some(TICK * u32::from_str_radix(ticks, 16).ok()?)
}

pub(super) fn process_group(wanted: u32) -> BTreeMap<i32, Option<i32>> {
    /// The flag of a process that has not called `exec` since its fork.
    const FORKED: i32 = 0x40;
    let member = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let field = |n| stat.rsplit(')').next()?.split_whitespace().nth(n)?.parse::<i32>().ok();
        let (parent, group, flags) = (field(1)?, field(2)?, field(6)?);
        (group.unsigned_abs() == wanted).then_some((pid, (flags & FORKED != 0).then_some(parent)))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(member).collect()
}

/// The load averages of the machine, as `/proc/loadavg` gives them.
pub(super) fn load_average() -> Option<[f64; 3]> {
    let text = fs::read_to_string("/proc/loadavg").ok()?;
    let mut fields = text.split(' ').map(str::parse);
    Some([fields.next()?.ok()?, fields.next()?.ok()?, fields.next()?.ok()?])
}

/// User plus system time from the text of `/proc/PID/stat`. The program's name is in parentheses and may itself
/// contain spaces and parentheses, so counting starts after the last one.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    Some(fields.next()?.ok()? + fields.next()?.ok()?)
}

/// `VmRSS` from the text of `/proc/PID/status`, in bytes.
fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_behind_a_name_of_any_shape() {
        let rest = "S 1 2 3 4 5 6 7 8 9 10 250 50 77 78 20 0 3 0 1000";
        for name in ["(bruit)", "(a b)", "(a) 9 9 (b)"] {
            assert_eq!(cpu_ticks(&format!("42 {name} {rest}")), Some(300), "{name}");
        }
        assert_eq!(cpu_ticks("42 (bruit) S 1 2"), None);
        assert_eq!(cpu_ticks(""), None);
    }

    #[test]
    fn resident_memory_is_in_bytes() {
        assert_eq!(resident_bytes("VmPeak:\t 9 kB\nVmRSS:\t    1234 kB\n"), Some(1234 * 1024));
        assert_eq!(resident_bytes("VmPeak:\t 9 kB\n"), None);
    }
}
