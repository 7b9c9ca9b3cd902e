//! SIGHUP in the commands that run as a service and connect to servers. Their token needs none: it is read for each connection.

use std::sync::LazyLock;

use bruit_env::{Reload, real};
use bruit_layers::certificates::{Trust, client_config};
use tokio::{runtime::Handle, signal::unix::SignalKind};

use crate::system::{has_terminal, listen_for};

/// The signals so far. Every dialer of a command follows them.
pub static HANGUPS: LazyLock<Reload> = LazyLock::new(Reload::default);

/// From now on, have SIGHUP reload the TLS files instead of ending the process, unless that has a terminal. Call this on a runtime.
pub fn at_hangup(trust: Trust) -> anyhow::Result<()> {
    if has_terminal() {
        return Ok(());
    }
    let mut hangups = listen_for(SignalKind::hangup())?;
    let env = real::env(Handle::current(), Handle::current());
    let has_files = trust.authorities.is_some() || trust.shown.is_some();
    Handle::current().spawn(async move {
        while hangups.recv().await.is_some() {
            HANGUPS.ask();
            // The dialers read them only for their next connection, which may be days away.
            if has_files && let Err(why) = client_config(&trust, &env).await {
                remark!("bruit: the TLS files before stay in use: {why}");
            }
        }
    });
    Ok(())
}
