//! Reading lists of seeds: SRV records, a file, or the output of a program.

use std::{collections::BTreeSet, io, time::Duration};

use bruit_config::SeedSource;
use bruit_env::{Env, Open};
use bruit_wire::{Endpoint, decode_text};
use tokio::time::timeout;

/// Longest list, bytes.
const LIST_MAX: usize = 256 * 1024;
/// Time limit for reading a list.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The seeds that `source` lists now. `port` is for those that name none.
pub(crate) async fn list(env: &Env, source: &SeedSource, port: u16) -> io::Result<BTreeSet<Endpoint>> {
    let read = async {
        match source {
            SeedSource::Srv { name, server } => {
                let targets = env.net.resolve_srv(name, *server).await?;
                Ok(targets.iter().filter_map(|(host, port)| Endpoint::new(host, *port)).collect())
            }
            SeedSource::File(path) => {
                parse(&env.disk.open(path, Open::Read).await?.read_at(0, LIST_MAX + 1).await?, port)
            }
            SeedSource::Exec(argv) => parse(&env.net.ask_program(argv, LIST_MAX).await?, port),
        }
    };
    timeout(TIMEOUT, read).await?
}

/// Parse addresses separated by white space or commas. `#` begins a comment.
fn parse(content: &[u8], port: u16) -> io::Result<BTreeSet<Endpoint>> {
    if content.len() > LIST_MAX {
        return Err(io::Error::other(format!("it is longer than {LIST_MAX} bytes")));
    }
    let mut seeds = BTreeSet::new();
    for (line, number) in decode_text(content).map_err(io::Error::other)?.lines().zip(1..) {
        let line = line.split('#').next().unwrap_or_default();
        for word in line.split(',').flat_map(str::split_whitespace) {
            let seed = Endpoint::parse(word, Some(port));
            seeds.insert(seed.map_err(|error| io::Error::other(format!("line {number} {error}")))?);
        }
    }
    Ok(seeds)
}
