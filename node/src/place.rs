//! Where the data directory was last used, so that its copies number their messages apart.
//!
//! A directory that finds itself in another place may have been moved or copied, and no peer may be there to ask. So it leaves
//! out some numbers, and the place decides how many. A backup that is restored twice in one place leaves out the same, so the
//! later start still gets the higher numbers.
//!
//! An address counts only if the node is certain of it when its process starts. A host that is offline has not moved, and neither
//! has one whose address changes under a running node.

use bruit_cluster::Choice;
use bruit_config::Config;
use bruit_env::Env;
use bruit_journal::{LEFT_OUT, numbering::Numbering};

const FILE: &str = "place";
const FILE_MAX: usize = 4096;

/// A directory on another host leaves out fewer numbers than this: those of 19 hours.
const HOST_SPREAD: u64 = 1 << 32;
/// The same at another address or path. A pod has one at each start, so this stays well within what any start leaves out.
const ADDRESS_SPREAD: u64 = LEFT_OUT / 2;
/// From here on, a host counts like an address. A container that gets a new name at each start must not use the numbers up.
const SHIFT_MAX: u64 = 1 << 44;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    /// A hash of the host's name.
    host: u64,
    /// A hash of that and the directory's path.
    path: u64,
    /// A hash of both and the gossip address, once that is known.
    address: Option<u64>,
    /// What that was before it last changed under a running node. A host whose VPN comes late has both at each boot.
    former: Option<u64>,
    /// The numbers that all moves have left out.
    shift: u64,
}

/// Where a directory is at this start, and where it was before.
pub(crate) struct Arrival {
    before: Option<Place>,
    now: Place,
}

/// What the node's address says about the place.
#[derive(Clone, Copy)]
enum Address {
    Certain,
    /// The process has started with another one.
    Changed,
    /// Nothing. This random number has to tell copies apart.
    Unknown(u64),
}

impl Place {
    fn of(config: &Config) -> Self {
        let gossip = config.mesh.gossip_address.map(|it| it.to_string()).unwrap_or_default();
        let ip = config.mesh.announced_ip.map(|it| it.to_string()).unwrap_or_default();
        let address = format!("{} {gossip} {ip} {}", config.hostname, config.data_path.display());
        let path = hash(&format!("{} {}", config.hostname, config.data_path.display()));
        Self { host: hash(&config.hostname), path, address: Some(hash(&address)), former: None, shift: 0 }
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        let field =
            |name| u64::from_str_radix(text.lines().find_map(|line| line.strip_prefix(name))?, 16).ok();
        let shift = field("shift=").filter(|shift| *shift < 2 * SHIFT_MAX)?;
        Some(Self {
            host: field("host=")?,
            path: field("path=")?,
            address: field("address="),
            former: field("former="),
            shift,
        })
    }

    fn text(self) -> String {
        let Self { host, path, address, former, shift } = self;
        let line =
            |name, value: Option<u64>| value.map(|it| format!("{name}={it:016x}\n")).unwrap_or_default();
        let (address, former) = (line("address", address), line("former", former));
        format!("host={host:016x}\npath={path:016x}\n{address}{former}shift={shift:016x}\n")
    }
}

impl Arrival {
    /// Read where the directory was, unless it `is_new`. A file that cannot be read keeps no node from starting.
    pub(crate) async fn read(config: &Config, choice: Choice, env: &Env, is_new: bool) -> Self {
        let here = Place::of(config);
        if is_new {
            return Self {
                before: None,
                now: Place { address: here.address.filter(|_| choice.is_certain()), ..here },
            };
        }
        let saved = env.disk.read_small(&config.data_path, FILE, FILE_MAX).await.ok().flatten();
        let address = match (choice.is_certain(), choice.is_change) {
            (true, false) => Address::Certain,
            (true, true) => Address::Changed,
            (false, _) => Address::Unknown(u64::from_le_bytes(env.random())),
        };
        Self::between(saved.and_then(|bytes| Place::parse(&bytes)), here, address)
    }

    fn between(before: Option<Place>, here: Place, address: Address) -> Self {
        let (last, former) =
            before.filter(|it| it.path == here.path).map_or((None, None), |it| (it.address, it.former));
        let now = match address {
            Address::Unknown(_) => Place { address: last, former, ..here },
            _ if last == here.address => Place { former, ..here },
            Address::Certain if former != here.address => here,
            Address::Certain | Address::Changed => Place { former: last, ..here },
        };

        let spread = match before {
            Some(before) if before.host != here.host && before.shift < SHIFT_MAX => HOST_SPREAD,
            // Releases up to 0.4.0 have noted no place.
            Some(_) | None => ADDRESS_SPREAD,
        };
        let leap = match address {
            Address::Unknown(random) => random % spread,
            _ if last == here.address => 0,
            _ => here.address.unwrap_or_default() % spread,
        };
        Self { before, now: Place { shift: before.map_or(0, |before| before.shift) + leap, ..now } }
    }

    /// Whether the directory is known to come from a host of another name.
    pub(crate) fn is_on_another_host(&self) -> bool {
        self.before.is_some_and(|before| before.host != self.now.host)
    }

    /// Whether it is known to come from another host, address or path.
    pub(crate) fn has_moved(&self) -> bool {
        let is_foreign = |address| ![self.now.address, self.now.former].contains(&Some(address));
        self.before
            .is_some_and(|before| before.path != self.now.path || before.address.is_some_and(is_foreign))
    }

    pub(crate) fn shift(&self, numbering: Numbering) -> Numbering {
        let earlier = self.before.map_or(0, |before| before.shift);
        numbering.moved(earlier, self.now.shift - earlier)
    }

    /// Note the new place. If that fails, as on a full disk, the next start only leaves the numbers out again.
    pub(crate) async fn save(&self, config: &Config, env: &Env) {
        if self.before != Some(self.now)
            && let Err(error) =
                env.disk.replace_small(&config.data_path, FILE, self.now.text().as_bytes()).await
        {
            tracing::warn!("cannot note this host in {}: {error}", config.data_path.display());
        }
    }
}

/// Stored, so it must never change. Names that differ in one character get numbers far apart.
fn hash(text: &str) -> u64 {
    let mix = |hash: u64, byte: u8| {
        let product = (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    };
    text.bytes().chain([0]).fold(1, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(host: &str) -> Place {
        Place::of(&Config { hostname: host.to_owned(), ..Config::default() })
    }

    #[test]
    fn copies_that_start_in_one_millisecond_begin_far_apart_and_stay_so_after_a_restart() {
        let numbering = Numbering::new(7, 0, 1_800_000_000_000, 0);
        let first = |host| {
            let here = place(&format!("web{host}"));
            let arrival = Arrival::between(Some(place("image")), here, Address::Certain);
            let restart =
                Arrival::between(Place::parse(arrival.now.text().as_bytes()), here, Address::Certain);
            assert!(arrival.is_on_another_host() && !restart.is_on_another_host());
            assert_eq!(arrival.shift(numbering).first_after(1), restart.shift(numbering).first_after(1));
            arrival.shift(numbering).first_after(1 << 46)
        };
        let mut firsts = Vec::from_iter((0..10).map(first));
        firsts.sort_unstable();
        assert!(firsts.windows(2).all(|pair| pair[1] - pair[0] > 1_000_000), "{firsts:?}");
    }

    #[test]
    fn only_a_start_at_a_certain_and_new_address_is_a_move() {
        let mut saved = Place { address: None, ..place("shop") };
        for (ip, address, has_moved) in [
            (1, Address::Certain, false),
            (9, Address::Unknown(5), false),
            (1, Address::Certain, false),
            (2, Address::Changed, false),
            (1, Address::Certain, false),
            (2, Address::Certain, false),
            (9, Address::Unknown(5), false),
            (3, Address::Certain, true),
            (2, Address::Certain, true),
        ] {
            let arrival =
                Arrival::between(Some(saved), Place { address: Some(ip), ..place("shop") }, address);
            assert_eq!(arrival.has_moved(), has_moved, "{saved:?} to {ip}");
            saved = Place::parse(arrival.now.text().as_bytes()).unwrap();
        }
    }

    #[test]
    fn copies_without_an_address_begin_apart_and_know_another_host_by_its_name() {
        let start =
            |host, random| Arrival::between(Some(place("image")), place(host), Address::Unknown(random));
        assert_ne!(start("image", 1).now.shift, start("image", 2).now.shift);
        assert!(start("web", 1).has_moved());
    }

    #[test]
    fn a_new_name_at_every_start_does_not_use_the_numbers_up() {
        let start = |before, host: u32| {
            Arrival::between(Some(before), place(&host.to_string()), Address::Certain).now
        };
        assert!((0..50_000).fold(place("image"), start).shift < 2 * SHIFT_MAX);
    }
}
