//! Real nodes, each on threads of its own, and the ports at which clients reach their fault proxies. A port stays the same over
//! restarts. Nodes announce it as their own, so lookups lead there too.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    os::fd::AsFd,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use bruit_env::{
    BoxFut, Conn,
    exit::{self, Exit, Exiting},
    real::{HeldPort, Platform},
};
use bruit_node::Config;
use bruit_wire::trunk;
use tempfile::TempDir;
use tokio::{
    net::TcpSocket,
    runtime::{Builder, Handle},
    select,
    time::sleep,
};

use crate::{
    conduct::OUTSIDER,
    drive::{Drive, Image},
    fault_proxy::FaultProxy,
    host::{Host, Software},
    link,
    nemesis::Nemesis,
    plan::Plan,
    socket::{ClientEnd, Socket},
};

#[expect(clippy::disallowed_types, reason = "clients reach real nodes over real sockets")]
type Stream = tokio::net::TcpStream;

const RETRY: Duration = Duration::from_millis(50);

/// Where clients reach a node.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    pub tcp: SocketAddr,
    pub http: SocketAddr,
}

/// Start a real node for each of `configs`. They take two ports each from `port` on, or free ones.
///
/// # Errors
/// A port is taken, or a node does not start.
pub async fn start(
    plan: &Plan,
    seed: u64,
    configs: Vec<Config>,
    port: Option<u16>,
) -> Result<(Nemesis, Vec<Ports>)> {
    let mut nemesis =
        Nemesis::new(plan.clone(), seed, bruit_env::real::env(Handle::current(), Handle::current()));
    let mut ports = Vec::new();
    for (node, mut config) in configs.into_iter().enumerate() {
        let open = |is_http| {
            let port = port.map_or(0, |first| first + 2 * node as u16 + u16::from(is_http));
            let fault_proxy = FaultProxy { board: Arc::clone(&nemesis.board), node, is_http };
            serve(fault_proxy, port).with_context(|| format!("cannot listen on port {port}"))
        };
        let (tcp, http) = (open(false)?, open(true)?);
        (config.tcp_address, config.broadcast_http_port) = (tcp, Some(http.port()));
        let host = Threads::new(&config, None);
        nemesis.add(config, Box::new(host)).await?;
        ports.push(Ports { tcp, http });
    }
    nemesis.add_buffers(|name| {
        let directory = TempDir::with_prefix("bruit-buffer-")?;
        let data = directory.path().to_owned();
        let host = Threads {
            name: name.to_owned(),
            data: data.clone(),
            running: None,
            _borrowed: Some((directory, None)),
        };
        Ok((Box::new(host), data))
    })?;
    Ok((nemesis, ports))
}

struct Threads {
    name: String,
    data: PathBuf,
    /// Kills the process, and tells that it is gone.
    running: Option<(Exit, Exiting)>,
    _borrowed: Option<Borrowed>,
}

/// The directory of a buffer or a clone, and the port that a clone announces. Nobody listens there, so no client reaches it.
type Borrowed = (TempDir, Option<HeldPort>);

impl Threads {
    fn new(config: &Config, _borrowed: Option<Borrowed>) -> Self {
        Self { name: config.hostname.clone(), data: config.data_path.clone(), running: None, _borrowed }
    }
}

impl Host for Threads {
    fn start(&mut self, software: Software) -> io::Result<()> {
        let ((kill, killed), (end, ended)) = (exit::channel(), exit::channel());
        thread::Builder::new().name(self.name.clone()).spawn(move || {
            let _end = end;
            run(software, &killed)
        })?;
        self.running = Some((kill, ended));
        Ok(())
    }

    fn halt(&mut self, _loses_power: bool) -> BoxFut<'_, ()> {
        Box::pin(async {
            if let Some((kill, ended)) = self.running.take() {
                kill.tell();
                ended.told().await;
            }
        })
    }

    fn drive(&self) -> Box<dyn Drive> {
        Box::new(Directory(self.data.clone()))
    }

    fn another(&self, config: &mut Config) -> io::Result<Box<dyn Host>> {
        let directory = TempDir::with_prefix("bruit-clone-")?;
        let reservation = Platform::NATIVE.hold_port((Ipv4Addr::LOCALHOST, 0).into())?;
        config.data_path = directory.path().join("data");
        config.tcp_address = reservation.address;
        config.broadcast_http_port = Some(config.tcp_address.port());
        Ok(Box::new(Self::new(config, Some((directory, Some(reservation))))))
    }
}

struct Directory(PathBuf);

impl Drive for Directory {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if !entry.path().is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(name))
    }

    fn flip(&self, name: &str, offset: usize, bit: u8) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(self.0.join(name))?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset as u64)?;
        file.write_all_at(&[byte[0] ^ (1 << bit)], offset as u64)?;
        file.sync_data()
    }

    fn replace(&self, image: &Image) -> io::Result<()> {
        if self.0.exists() {
            fs::remove_dir_all(&self.0)?;
        }
        fs::create_dir_all(&self.0)?;
        image.iter().try_for_each(|(name, content)| {
            // As private as the node's own files.
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(self.0.join(name))?
                .write_all(content)
        })
    }
}

/// Run a process on this thread. Dropping its runtimes ends its tasks wherever they are.
fn run(software: Software, killed: &Exiting) -> io::Result<()> {
    let data_plane = Builder::new_current_thread().enable_all().build()?;
    let background = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut node = software(bruit_env::real::env(data_plane.handle().clone(), background.handle().clone()));
    data_plane.block_on(async {
        select! {
            biased;
            () = killed.told() => {}
            () = &mut node => {}
        }
    });
    // Before the node itself, or its background tasks would notice and say goodbye to the mesh.
    drop(background);
    Ok(())
}

/// Serve at `port`, or at a free one if it is 0, and return the address.
fn serve(fault_proxy: FaultProxy, port: u16) -> io::Result<SocketAddr> {
    // Keep the port while connections are refused.
    let reservation = Platform::NATIVE.hold_port((Ipv4Addr::LOCALHOST, port).into())?;
    let address = reservation.address;
    Handle::current().spawn(async move {
        let _reservation = reservation;
        loop {
            fault_proxy.board.until(|now| fault_proxy.accepts(now)).await;
            select! {
                biased;
                () = fault_proxy.board.until(|now| !fault_proxy.accepts(now)) => {}
                _ = accept(&fault_proxy, address) => sleep(RETRY).await,
            }
        }
    });
    Ok(address)
}

async fn accept(fault_proxy: &FaultProxy, address: SocketAddr) -> io::Result<()> {
    let listener = bind(address)?.listen(1024)?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        if fault_proxy.is_http || fault_proxy.board.plan.binaries().next().is_none() {
            attach(fault_proxy, stream)?;
        } else {
            fault_proxy.board.spawn(sort(fault_proxy.clone(), stream));
        }
    }
}

/// A node in a child process connects to the same port as clients do. Tell them apart by their first bytes, and lead
/// the node past the fault proxy.
async fn sort(fault_proxy: FaultProxy, stream: Stream) {
    let mut magic = [0; trunk::MAGIC.len()];
    match stream.peek(&mut magic).await {
        // It only wanted to know whether the port is open.
        Ok(0) | Err(_) => {}
        Ok(_) if magic == trunk::MAGIC => {
            link::admit(&fault_proxy.board, fault_proxy.node, conn(stream)).await
        }
        // However that fails, the client sees its connection close.
        Ok(_) => drop(attach(&fault_proxy, stream)),
    }
}

fn attach(fault_proxy: &FaultProxy, stream: Stream) -> io::Result<()> {
    // A client that has gone already has no port.
    let Ok(client) = stream.peer_addr() else { return Ok(()) };
    let handle = stream.as_fd().try_clone_to_owned()?;
    let socket = Socket { handle, client_port: client.port(), fault_proxy_port: stream.local_addr()?.port() };
    fault_proxy.attach(conn(stream), OUTSIDER, ClientEnd::Outside(socket));
    Ok(())
}

fn conn(stream: Stream) -> Conn {
    // The halves of `into_split` would close the stream in order, where a reset is wanted.
    let (reader, writer) = tokio::io::split(stream);
    Conn { reader: Box::new(reader), writer: Box::new(writer) }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
