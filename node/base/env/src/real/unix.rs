//! Unix sockets.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use tokio::net::{UnixListener, UnixStream};

use super::movable;
use crate::{BoxFut, Conn, Ends, Listener};

/// Listen at `path`. A socket that a dead process has left there is replaced; anything else is not.
pub(super) async fn listen(path: &Path) -> io::Result<Box<dyn Listener>> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket())
        && connect(path).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    Ok(Box::new(Socket {
        listener: UnixListener::bind(path)?,
        path: path.to_owned(),
        accepted: 0,
        expects_moves: false,
    }))
}

pub(super) async fn connect(path: &Path) -> io::Result<Conn> {
    UnixStream::connect(path).await.map(conn)
}

fn conn(stream: UnixStream) -> Conn {
    let (reader, writer) = stream.into_split();
    Conn { reader: Box::new(reader), writer: Box::new(writer) }
}

struct Socket {
    listener: UnixListener,
    path: PathBuf,
    /// Stands in for the peer's port, since operators tell clients apart by their addresses.
    accepted: u16,
    expects_moves: bool,
}

impl Listener for Socket {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            self.accepted = self.accepted.checked_add(1).unwrap_or(1);
            let conn = if self.expects_moves { movable::conn(stream) } else { conn(stream) };
            Ok((conn, Ends::on_loopback(self.accepted)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn expect_moves(&mut self) {
        self.expects_moves = true;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // If this fails, the next start replaces the file.
        drop(fs::remove_file(&self.path));
    }
}
