//! Notifications for systemd's `Type=notify`. Without `NOTIFY_SOCKET`, nothing is sent.
//!
//! The callers also serve HTTP and gossip, so a notification never waits for a service manager that does not read.

use std::{
    ffi::OsString,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    sync::LazyLock,
    time::Duration,
};

use bruit_env::real::Platform;
use bruit_node::Supervisor;
use parking_lot::Mutex;
use sd_notify::NotifyState;

/// Time between two status lines, unless the watchdog needs them more often.
const STATUS_EVERY: Duration = Duration::from_secs(2);
/// How long systemd is asked to wait for a drain after it has last made progress, in microseconds.
const DRAIN_PAUSE_MAX: u32 = 5 * 60 * 1_000_000;

static MANAGER: LazyLock<Option<Manager>> = LazyLock::new(|| {
    let opened = Manager::open(std::env::var_os("NOTIFY_SOCKET")?);
    opened.inspect_err(|error| tracing::warn!("cannot use NOTIFY_SOCKET: {error}")).ok()
});

/// The way to the service manager.
struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    /// Lines that are said only once, and have not arrived yet. They go with the next notification.
    unsent: Mutex<String>,
}

impl Manager {
    fn open(name: OsString) -> io::Result<Self> {
        let address = Platform::NATIVE.unix_address(&name)?;
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, address, unsent: Mutex::default() })
    }

    fn send(&self, states: &[NotifyState<'_>]) {
        let mut unsent = self.unsent.lock();
        let lines: String = states.iter().map(|state| format!("{state}\n")).collect();
        match self.socket.send_to_addr(format!("{unsent}{lines}").as_bytes(), &self.address) {
            Ok(_) => unsent.clear(),
            Err(error) => tracing::debug!("cannot notify systemd: {error}"),
        }
    }
}

/// systemd, if it has started this process and listens.
pub(crate) fn supervisor() -> Option<Supervisor> {
    MANAGER.as_ref()?;
    let interval = sd_notify::watchdog_enabled().map_or(STATUS_EVERY, |limit| STATUS_EVERY.min(limit / 3));
    Some(Supervisor {
        interval,
        report: |status| notify(&[NotifyState::Watchdog, NotifyState::Status(&status.replace('\n', " "))]),
        extend_stop: || notify(&[NotifyState::ExtendTimeoutUsec(DRAIN_PAUSE_MAX)]),
    })
}

pub(crate) fn ready() {
    announce(&NotifyState::Ready, "serving");
}

pub(crate) fn stopping() {
    announce(&NotifyState::Stopping, "stopping");
}

/// Send a change of state, now or with a later notification.
fn announce(state: &NotifyState<'_>, status: &str) {
    if let Some(manager) = &*MANAGER {
        manager.unsent.lock().push_str(&format!("{state}\n"));
        manager.send(&[NotifyState::Status(status)]);
    }
}

/// Send what is repeated anyway, and so may be dropped.
fn notify(states: &[NotifyState<'_>]) {
    if let Some(manager) = &*MANAGER {
        manager.send(states);
    }
}
