//! The forms of `--join` that name a list of nodes instead of one.

use std::{
    fmt::{self, Display},
    net::SocketAddr,
    path::PathBuf,
};

use bruit_wire::Endpoint;

const DNS_PORT: u16 = 53;

/// Where to find a list of nodes to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedSource {
    /// `dns+srv://NAME`, or `dns+srv://SERVER/NAME` for a name server other than the system's.
    Srv { name: String, server: Option<SocketAddr> },
    /// `file:PATH`
    File(PathBuf),
    /// `exec:PROGRAM ARGUMENT...`
    Exec(Vec<String>),
}

impl SeedSource {
    /// Parse a source. `None` if the text has none of the prefixes.
    ///
    /// # Errors
    /// The error completes a sentence that begins with the text.
    pub fn parse(text: &str) -> Result<Option<Self>, &'static str> {
        let source = match text.split_once(':') {
            Some(("dns+srv", rest)) => Self::srv(rest.trim_matches('/')).ok_or(
                "is not a valid name: write dns+srv://NAME, or dns+srv://IP:PORT/NAME to choose the server",
            )?,
            Some(("file", "" | "//")) => return Err("names no file"),
            Some(("file", path)) => Self::File(path.strip_prefix("//").unwrap_or(path).into()),
            Some(("exec", line)) if line.trim().is_empty() => return Err("names no program"),
            Some(("exec", line)) if line.contains(['|', '\'', '"', '$', ';']) => {
                return Err("needs a shell: put the command into a script, and name that");
            }
            Some(("exec", line)) => Self::Exec(line.split_whitespace().map(str::to_owned).collect()),
            _ if text.starts_with(['/', '.']) => return Err("looks like a file: put file: before it"),
            _ => return Ok(None),
        };
        Ok(Some(source))
    }

    fn srv(text: &str) -> Option<Self> {
        let (server, name) = match text.split_once('/') {
            Some((server, name)) => {
                let server = Endpoint::parse(server, Some(DNS_PORT)).ok()?;
                (Some(SocketAddr::new(server.host().parse().ok()?, server.port())), name)
            }
            None => (None, text),
        };
        Endpoint::new(name, DNS_PORT).map(|_| Self::Srv { name: name.to_owned(), server })
    }
}

/// Leaves out the arguments of a program, which may hold credentials.
impl Display for SeedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Srv { name, server: None } => write!(f, "dns+srv://{name}"),
            Self::Srv { name, server: Some(server) } => write!(f, "dns+srv://{server}/{name}"),
            Self::File(path) => write!(f, "file:{}", path.display()),
            Self::Exec(argv) => {
                let more = if argv.len() > 1 { " ..." } else { "" };
                write!(f, "exec:{}{more}", argv.first().map_or("", String::as_str))
            }
        }
    }
}
