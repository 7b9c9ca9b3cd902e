//! The port at which a person watches a run in the web UI.
//!
//! A node's own port would not do. The plan kills that node sooner or later, and the judge would take the browser for a client of
//! the program. So each connection goes past the fault proxies, to a node that is well.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use tokio::{
    io::{copy_bidirectional, join},
    select,
};

use crate::{
    board::{Board, Conditions},
    nemesis::Nemesis,
};

impl Nemesis {
    /// Serve the web UI on a free port for as long as the run lasts, and return its address.
    ///
    /// # Errors
    /// No port is free.
    pub async fn serve_viewers(&self) -> io::Result<SocketAddr> {
        let mut listener = self.board.env.net.listen((Ipv4Addr::LOCALHOST, 0).into()).await?;
        let (address, board) = (listener.local_addr()?, Arc::clone(&self.board));
        self.board.spawn(async move {
            while let Ok((browser, _)) = listener.accept().await {
                let viewed = Arc::clone(&board);
                // The page asks again if this fails.
                board.spawn(async move { drop(lead(&viewed, browser).await) });
            }
        });
        Ok(address)
    }
}

/// The first node that no fault hits, or else the first that runs.
fn viewed(now: &Conditions) -> Option<SocketAddr> {
    let is_hit = |node: &usize| now.faults.values().any(|fault| fault.nodes().contains(node));
    now.running.iter().min_by_key(|(node, _)| is_hit(node)).map(|(_, addresses)| addresses.http)
}

/// Connect a browser to that node, until it is another one.
async fn lead(board: &Board, browser: bruit_env::Conn) -> io::Result<()> {
    let address = viewed(&board.now.lock()).ok_or(io::ErrorKind::ConnectionRefused)?;
    let node = board.env.net.connect(address).await?;
    let (mut browser, mut node) = (join(browser.reader, browser.writer), join(node.reader, node.writer));
    select! {
        biased;
        () = board.until(|now| viewed(now) != Some(address)) => Ok(()),
        copied = copy_bidirectional(&mut browser, &mut node) => copied.map(drop),
    }
}
