//! Notifications for systemd's `Type=notify`. Without `NOTIFY_SOCKET`, nothing is sent.

use std::time::Duration;

use bruit_node::Supervisor;
use sd_notify::NotifyState;

/// Time between two status lines, unless the watchdog needs them more often.
const STATUS_EVERY: Duration = Duration::from_secs(2);

/// systemd, if it has started this process and listens.
pub(super) fn supervisor() -> Option<Supervisor> {
    std::env::var_os("NOTIFY_SOCKET")?;
    let interval = sd_notify::watchdog_enabled().map_or(STATUS_EVERY, |limit| STATUS_EVERY.min(limit / 3));
    Some(Supervisor { interval, report: |status| notify(NotifyState::Watchdog, status) })
}

pub(super) fn ready() {
    notify(NotifyState::Ready, "serving");
}

pub(super) fn stopping() {
    notify(NotifyState::Stopping, "stopping");
}

fn notify(state: NotifyState<'_>, status: &str) {
    if let Err(error) = sd_notify::notify(&[state, NotifyState::Status(&status.replace('\n', " "))]) {
        tracing::debug!("cannot notify systemd: {error}");
    }
}
