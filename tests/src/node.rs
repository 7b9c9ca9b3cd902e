//! A node as a child process.

#![expect(
    clippy::disallowed_methods,
    reason = "reads the node's output on a thread of its own, or a chatty node would block"
)]

use std::{
    cell::Cell,
    fmt::Write as _,
    io::{BufRead, BufReader, Read},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{Client, Http, binary, halves::Half, wait};

/// How to start a node. The defaults suit tests: free ports on loopback, also for the mesh, a separate directory,
/// small segments in half of the tests, and no minimum of free disk space.
#[derive(Debug, Clone, Default)]
pub struct Options {
    chooses_address: bool,
    args: Vec<String>,
    data_path: Option<PathBuf>,
    wrapper: Vec<String>,
    program: Option<String>,
    variables: Vec<(&'static str, String)>,
}

/// A free UDP port that no node of this run has had. The kernel would reuse that of a node which another test has
/// killed. Its peers still send to it, and the two meshes would merge.
fn gossip_port() -> u32 {
    /// Below the kernel's own range.
    const PORTS: std::ops::Range<u32> = 12_000..32_000;

    let bound = ["/proc/net/udp", "/proc/net/udp6"]
        .map(|table| std::fs::read_to_string(table).unwrap_or_default())
        .concat();
    crate::target::update("gossip-port", |last| {
        // Each checkout begins at another place.
        let after = last.parse().unwrap_or(PORTS.start + std::process::id() * 97 % (PORTS.end - PORTS.start));
        let mut ports = (after + 1..PORTS.end).chain(PORTS);
        let port = ports.find(|port| !bound.contains(&format!(":{port:04X} "))).expect("a port is free");
        *last = port.to_string();
        port
    })
}

thread_local! {
    static ACCEPTS_ALONE: Cell<bool> = const { Cell::new(false) };
}

/// Give the nodes of the running test `--when-alone accept`, also those that shared code starts. It is for tests of what becomes of
/// messages that a node takes while it is cut off.
pub fn accept_alone() {
    ACCEPTS_ALONE.set(true);
}

impl Options {
    /// The defaults.
    pub fn new() -> Self {
        let options = Self::default();
        if ACCEPTS_ALONE.get() { options.arg("--when-alone=accept") } else { options }
    }

    /// Let the node choose what to tell clients.
    pub const fn without_broadcast_address(mut self) -> Self {
        self.chooses_address = true;
        self
    }

    /// Add an argument such as `--msg-timeout=1s`. It replaces an earlier one of the same name.
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Set an environment variable.
    pub fn variable(mut self, name: &'static str, value: String) -> Self {
        self.variables.push((name, value));
        self
    }

    /// Start the binary through a link called `name`, with the given arguments and no others.
    pub fn program(mut self, name: &str) -> Self {
        self.program = Some(name.to_owned());
        self
    }

    /// Keep the data in `path`, which outlives the node, instead of a temporary directory.
    pub fn data_path(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_path = Some(path.into());
        self
    }

    /// Limit the process to `count` open files and sockets.
    pub fn open_files_max(self, count: u32) -> Self {
        self.through(&["sh", "-c", &format!("ulimit -n {count} && exec \"$0\" \"$@\"")])
    }

    /// Run on a host of this name. That needs namespaces.
    pub fn hostname(self, name: &str) -> Self {
        let script = "hostname \"$0\" && exec \"$@\"";
        self.through(&["unshare", "--map-root-user", "--uts", "sh", "-c", script, name])
    }

    /// Start the binary through a command that keeps the process id. It replaces an earlier one.
    pub fn through(mut self, wrapper: &[&str]) -> Self {
        self.wrapper = wrapper.iter().map(ToString::to_string).collect();
        self
    }

    /// Start the node and wait until it serves.
    pub fn start(self) -> Node {
        let temporary = self.data_path.is_none().then(|| tempfile::tempdir().expect("a temporary directory"));
        let data_path = self
            .data_path
            .clone()
            .unwrap_or_else(|| temporary.as_ref().expect("made just above").path().join("data"));
        let process = Process::spawn(&self, &data_path);
        let mut node = Node { options: self, data_path, process, _temporary: temporary };
        node.process.wait_until_serving();
        node
    }

    /// Start a node that must refuse to run; return its exit status and its log.
    pub fn start_refused(self) -> (ExitStatus, String) {
        let data_path = self.data_path.clone().expect("name the directory that makes it refuse");
        let mut process = Process::spawn(&self, &data_path);
        assert!(!process.serves(), "the node serves where it should refuse to");
        let status = process.wait_for_exit();
        (status, process.log())
    }

    fn command(&self, data_path: &Path) -> Vec<String> {
        if self.program.is_some() {
            return self.args.clone();
        }
        let mut command: Vec<String> = [
            "--tcp-address=127.0.0.1:0",
            "--http-address=127.0.0.1:0",
            "--broadcast-address=127.0.0.1",
            &format!("--gossip-address=127.0.0.1:{}", gossip_port()),
            "--mesh-address=127.0.0.1:0",
            "--segment-size=1MiB",
            "--min-free-disk=0",
        ]
        .map(str::to_owned)
        .to_vec();
        command.retain(|arg| !(self.chooses_address && arg.starts_with("--broadcast-address")));
        command.retain(|arg| !(arg.starts_with("--segment-size") && Half::DefaultSegments.has_this_test()));
        command.push(format!("--data-path={}", data_path.display()));
        for arg in &self.args {
            let name = arg.split('=').next().unwrap_or_default();
            command.retain(|earlier| earlier.split('=').next() != Some(name) || repeatable(name));
            command.push(arg.clone());
        }
        command
    }
}

/// A running node. Dropping it kills it.
#[derive(Debug)]
pub struct Node {
    options: Options,
    data_path: PathBuf,
    process: Process,
    _temporary: Option<tempfile::TempDir>,
}

impl Node {
    /// Start a node with the default [`Options`].
    pub fn start() -> Self {
        Options::new().start()
    }

    /// Address for clients.
    pub fn tcp_address(&self) -> SocketAddr {
        self.process.tcp.expect("a started node has said where it listens")
    }

    /// Address for HTTP.
    pub fn http_address(&self) -> SocketAddr {
        self.process.http.expect("a started node has said where it listens")
    }

    /// Address for HTTPS.
    pub fn https_address(&self) -> SocketAddr {
        address_after(&self.log(), "HTTPS: listening on ").expect("a node with a certificate has said so")
    }

    /// Address for gossip from other nodes.
    pub fn gossip_address(&self) -> SocketAddr {
        // The log is read line by line, and this one comes after those that a start waits for.
        let address = || address_after(&self.log(), "gossip: listening on ");
        wait::until("a node of a mesh says where it listens", || address().is_some());
        address().expect("the log only grows")
    }

    /// The extra port that serves only nsqlookupd's HTTP API.
    pub fn lookupd(&self) -> Http {
        let address = address_after(&self.log(), "lookup: nsqlookupd's HTTP on ");
        Http::new(address.expect("a node with such a port has said where it listens"))
    }

    /// Address where classic nsqds register.
    pub fn registry_address(&self) -> SocketAddr {
        let address = address_after(&self.log(), "lookup: nsqd registers on ");
        address.expect("a node with a registry has said where it listens")
    }

    /// Connect and send the magic.
    pub fn client(&self) -> Client {
        let mut client = Client::connect(self.tcp_address());
        client.send(b"  V2");
        client
    }

    /// Connect without sending anything.
    pub fn silent_client(&self) -> Client {
        Client::connect(self.tcp_address())
    }

    /// Connect a consumer of `channel` with RDY `ready`.
    pub fn consumer(&self, topic: &str, channel: &str, ready: u64) -> Client {
        let mut client = self.client();
        client.subscribe(topic, channel);
        client.ready(ready);
        client
    }

    /// Requests to the node's HTTP address.
    pub fn http(&self) -> Http {
        Http::new(self.http_address())
    }

    /// The node's data directory.
    pub fn data_path(&self) -> &Path {
        &self.data_path
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Everything that the node has written to standard error since its last start.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Do `work` while the node's standard error is not read.
    pub fn unread<T>(&self, work: impl FnOnce() -> T) -> T {
        let _reading = lock(&self.process.reading);
        work()
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.process.child.try_wait().expect("the child can be waited for").is_none()
    }

    /// Kill the process with SIGKILL and wait until it is gone.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Send SIGTERM and wait for the exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.process.wait_for_exit()
    }

    /// Wait until the process ends by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        self.process.wait_for_exit()
    }

    /// Send a signal by name.
    pub fn signal(&self, name: &str) {
        let status = Command::new("sh").args(["-c", &format!("kill -{name} {}", self.pid())]).status();
        assert!(status.expect("sh can be started").success(), "cannot send SIG{name}");
        if name == "STOP" {
            // The other threads run on until the one that gets the signal has had its turn on a core.
            wait::until("the node stands still", || {
                let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).unwrap_or_default();
                ![") R ", ") S ", ") D "].iter().any(|running| stat.contains(running))
            });
        }
    }

    /// Start the dead node again on the same directory, with new ports.
    pub fn start_again(&mut self) {
        assert!(!self.is_running(), "the node still runs");
        self.process = Process::spawn(&self.options, &self.data_path);
        self.process.wait_until_serving();
    }

    /// Start the dead node again on the same directory, with one more argument from now on.
    pub fn start_again_with(&mut self, arg: impl Into<String>) {
        self.options = self.options.clone().arg(arg);
        self.start_again();
    }

    /// Start again with several more arguments.
    pub fn start_again_with_all(&mut self, args: &[&str]) {
        self.options = args.iter().fold(self.options.clone(), |options, arg| options.arg(*arg));
        self.start_again();
    }

    /// Start the dead node again; it may refuse.
    ///
    /// # Errors
    /// The node's log, when it exits instead of serving.
    pub fn try_start_again(&mut self) -> Result<(), String> {
        assert!(!self.is_running(), "the node still runs");
        self.process = Process::spawn(&self.options, &self.data_path);
        if self.process.serves() { Ok(()) } else { Err(self.log()) }
    }

    /// Start the dead node again and kill it after `delay`.
    pub fn interrupt_start(&mut self, delay: std::time::Duration) {
        self.process = Process::spawn(&self.options, &self.data_path);
        wait::pause(delay);
        self.process.kill();
    }

    /// Stop with SIGTERM, then start again.
    pub fn restart(&mut self) {
        let status = self.terminate();
        assert!(status.success(), "a graceful stop ended with {status}\n{}", self.log());
        self.start_again();
    }

    /// Kill with SIGKILL, then start again.
    pub fn crash(&mut self) {
        self.kill();
        self.start_again();
    }

    /// `/stats?format=json` of one channel, or `None` while it does not exist.
    pub fn channel_stats(&self, topic: &str, channel: &str) -> Option<serde_json::Value> {
        let stats = self.topic_stats(topic)?;
        let channels = stats["channels"].as_array()?;
        channels.iter().find(|candidate| candidate["channel_name"] == channel).cloned()
    }

    /// `/stats?format=json` of one topic, or `None` while it does not exist.
    pub fn topic_stats(&self, topic: &str) -> Option<serde_json::Value> {
        let target = format!("/stats?format=json&topic={}", topic.replace('#', "%23"));
        let stats = self.http().get(&target).json();
        stats["topics"].as_array()?.first().cloned()
    }

    /// Wait until `key` in the stats of a channel is `value`.
    pub fn wait_for(&self, topic: &str, channel: &str, key: &str, value: u64) {
        wait::until(&format!("{topic}/{channel} has {key} {value}"), || {
            self.channel_stats(topic, channel).is_some_and(|stats| stats[key] == value)
        });
    }
}

/// One run of the binary. Dropping it kills the process, and prints the end of its log if the test is failing.
#[derive(Debug)]
struct Process {
    child: Child,
    log: Arc<Mutex<String>>,
    /// Held by the reader while it stores a line of the log.
    reading: Arc<Mutex<()>>,
    reader: Option<std::thread::JoinHandle<()>>,
    tcp: Option<SocketAddr>,
    http: Option<SocketAddr>,
    http_wanted: bool,
}

impl Process {
    fn spawn(options: &Options, data_path: &Path) -> Self {
        let args = options.command(data_path);
        let program = match &options.program {
            Some(name) => binary::linked(name, data_path.parent().expect("a directory in another")),
            None => binary::bruit().to_owned(),
        };
        let mut command = match options.wrapper.split_first() {
            Some((name, its_args)) => {
                let mut wrapper = Command::new(name);
                wrapper.args(its_args).arg(program);
                wrapper
            }
            None => Command::new(program),
        };
        command.args(&args).env("NO_COLOR", "1").envs(options.variables.clone());
        binary::hide_own_variables(&mut command);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary can be started");
        let log = Arc::new(Mutex::new(String::new()));
        let stderr = child.stderr.take().expect("standard error is piped");
        let reading = Arc::<Mutex<()>>::default();
        let (sink, gate) = (Arc::clone(&log), Arc::clone(&reading));
        let reader = Some(std::thread::spawn(move || copy_lines(stderr, &sink, &gate)));
        let http_wanted = !args.iter().any(|arg| arg == "--http-address=");
        Self { child, log, reading, reader, tcp: None, http: None, http_wanted }
    }

    fn wait_until_serving(&mut self) {
        assert!(self.serves(), "the node exited instead of serving:\n{}", self.log());
    }

    /// Wait until the node serves (true) or has exited (false).
    fn serves(&mut self) -> bool {
        let mut exited = false;
        wait::until("the node serves", || {
            exited = self.child.try_wait().expect("the child can be waited for").is_some();
            let log = self.log();
            self.tcp = address_after(&log, "TCP: listening on ");
            self.http = address_after(&log, "HTTP: listening on ");
            let listens = |name: &str| log.contains(&format!("{name}: listening on "));
            exited || (listens("TCP") && (listens("HTTP") || !self.http_wanted))
        });
        if exited {
            self.read_to_the_end();
        }
        !exited
    }

    /// Wait until the last line of a dead process has been read.
    fn read_to_the_end(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.join().expect("the reader of the log does not panic");
        }
    }

    fn wait_for_exit(&mut self) -> ExitStatus {
        let mut exit = None;
        wait::until("the node exits", || {
            exit = self.child.try_wait().expect("the child can be waited for");
            exit.is_some()
        });
        self.read_to_the_end();
        exit.expect("set by the condition above")
    }

    fn kill(&mut self) {
        // An error means that the process is already dead.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.read_to_the_end();
    }

    fn log(&self) -> String {
        self.log.lock().expect("no reader of the log panics").clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(60)..];
            eprintln!("--- the node's last lines ---\n{}\n---", tail.join("\n"));
        }
    }
}

/// Whether a flag may be given several times, so that a later one does not replace an earlier one.
fn repeatable(name: &str) -> bool {
    let names = ["--policy", "--topic-durability", "--join", "--lookupd-tcp-address", "--auth-http-address"];
    names.contains(&name)
}

fn copy_lines(stderr: impl Read, sink: &Mutex<String>, gate: &Mutex<()>) {
    for line in BufReader::new(stderr).split(b'\n') {
        let Ok(line) = line else { return };
        let _reading = lock(gate);
        let mut log = sink.lock().expect("no reader of the log panics");
        let _ = writeln!(log, "{}", String::from_utf8_lossy(&line));
    }
}

/// Lock `gate` even if a test panicked while holding it, so that the reader goes on.
fn lock(gate: &Mutex<()>) -> MutexGuard<'_, ()> {
    gate.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The address after `marker`, once its whole line has been written.
fn address_after(log: &str, marker: &str) -> Option<SocketAddr> {
    let rest = &log[log.find(marker)? + marker.len()..];
    let line = &rest[..rest.find('\n')?];
    let end = line.find(|c: char| c.is_whitespace() || ['\u{1b}', '"'].contains(&c)).unwrap_or(line.len());
    line[..end].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_should_have_refused_to_start_is_gone() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let options = Options::new().data_path(directory.path().join("data"));
        let unrefused = std::panic::catch_unwind(|| options.clone().start_refused());
        assert!(unrefused.is_err(), "nothing keeps it from serving: {unrefused:?}");
        // Proves that the first node is gone: two nodes cannot share a directory.
        drop(options.start());
    }
}
