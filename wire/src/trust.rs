//! The addresses from which clients are served without a token: how `--trust` is written, and how a node tells the others.
//!
//! ```text
//! admission   flags: 1 has tokens, 2 trusts its own host, 4 trusts any address, 8 its networks are left out | their number | network ...
//! network     the length of its prefix, plus 64 for IPv6 | the bytes of its address that the prefix reaches into
//! ```

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    str::FromStr,
};

use ipnet::IpNet;

const HAS_TOKENS: u8 = 1;
const OWN_HOST: u8 = 2;
const ANY: u8 = 4;
const LEFT_OUT: u8 = 8;
const IPV6: u8 = 64;
/// Most bytes of networks that a node announces. Its status has to fit into one item of gossip.
const NETWORKS_MAX: usize = 24;
/// The bits of an IPv6 address that come before the IPv4 address which it maps.
const MAPPING_BITS: u8 = 96;

/// Istio's proxy delivers the calls of other pods from here.
const ISTIO: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 6));

/// Where a client is, as the server that it has reached sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAddress {
    /// The source of its connection. An IPv4 address is never in IPv6's form.
    pub ip: IpAddr,
    /// Whether that is the server's own host.
    pub is_own_host: bool,
}

impl ClientAddress {
    /// Judge a connection by its two ends. A connection to one of a host's own addresses also comes from that address.
    #[must_use]
    pub fn of(source: IpAddr, destination: IpAddr) -> Self {
        let ip = source.to_canonical();
        Self { ip, is_own_host: ip != ISTIO && (ip.is_loopback() || ip == destination.to_canonical()) }
    }

    /// What `--trust` has to say for this client. A proxy stands for whoever calls it.
    #[must_use]
    pub fn as_trusted(self) -> String {
        match self.ip {
            _ if self.is_own_host => "localhost".to_owned(),
            ISTIO => "any".to_owned(),
            ip => ip.to_string(),
        }
    }
}

/// The value of `--trust`. The default has nobody.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trusted {
    own_host: bool,
    any: bool,
    networks: Vec<IpNet>,
}

impl Trusted {
    /// `any`.
    pub const ANY: Self = Self { own_host: false, any: true, networks: Vec::new() };

    /// The same and `localhost`.
    #[must_use]
    pub fn and_own_host(self) -> Self {
        Self { own_host: true, ..self }
    }

    /// Whether a client is among them.
    #[must_use]
    pub fn covers(&self, client: ClientAddress) -> bool {
        (self.own_host && client.is_own_host)
            || self.any
            || self.networks.iter().any(|network| network.contains(&client.ip))
    }

    /// Whether they include `any`.
    #[must_use]
    pub const fn is_any(&self) -> bool {
        self.any
    }

    /// Whether they include more than `localhost`.
    #[must_use]
    pub(crate) const fn goes_beyond_own_host(&self) -> bool {
        self.any || !self.networks.is_empty()
    }

    /// Whether they include nobody.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.own_host && !self.goes_beyond_own_host()
    }
}

impl FromStr for Trusted {
    /// The rest of a sentence that begins with the setting and its value.
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let mut trusted = Self::default();
        for word in list.split(',').flat_map(str::split_whitespace) {
            match word.to_ascii_lowercase().as_str() {
                "localhost" => trusted.own_host = true,
                "any" => trusted.any = true,
                _ => trusted.networks.push(
                    network(word)
                        .map_err(|remedy| format!("cannot be used: in place of {word:?}, write {remedy}"))?,
                ),
            }
        }
        Ok(trusted)
    }
}

/// Read an address or a network, or say what to write.
fn network(word: &str) -> Result<IpNet, String> {
    // Whoever writes 0.0.0.0 means all addresses, and would get no client.
    let address = || word.parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified()).map(IpNet::from);
    let written = word.parse::<IpNet>().ok().or_else(address);
    let network =
        written.ok_or("an IP address without a port, a network such as 10.0.0.0/24, localhost or any")?;
    // This may be a host as `ip address` prints it, or a slip such as /2 for /24. Either would let in more than was meant.
    if network != network.trunc() {
        return Err(format!("{} for one host, or {} for the whole network", network.addr(), network.trunc()));
    }

    let mapped = network.addr().to_canonical();
    let as_ipv4 = network.prefix_len().checked_sub(MAPPING_BITS).filter(|_| mapped != network.addr());
    Ok(as_ipv4.and_then(|prefix_len| IpNet::new(mapped, prefix_len).ok()).unwrap_or(network))
}

impl fmt::Display for Trusted {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [(self.own_host, "localhost"), (self.any, "any")];
        let words = words.into_iter().filter(|(is_there, _)| *is_there).map(|(_, word)| word.to_owned());
        let networks = self.networks.iter().map(|it| match it.prefix_len() == it.max_prefix_len() {
            true => it.addr().to_string(),
            false => it.to_string(),
        });
        out.write_str(&Vec::from_iter(words.chain(networks)).join(","))
    }
}

/// Whom a node serves, as it tells the other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Admission {
    has_tokens: bool,
    trusted: Trusted,
    /// Whether it trusts more networks than it can announce.
    are_networks_left_out: bool,
}

impl Admission {
    /// That of a node which serves the `trusted` without a token, and others if it `has_tokens` and they show one.
    #[must_use]
    pub fn new(has_tokens: bool, mut trusted: Trusted) -> Self {
        // Before the networks may be left out: whether a node asks everybody for a token must not be in doubt.
        trusted.own_host |=
            trusted.covers(ClientAddress { ip: Ipv4Addr::LOCALHOST.into(), is_own_host: true });
        trusted.networks = IpNet::aggregate(&trusted.networks);

        let length: usize = trusted.networks.iter().map(|it| 1 + address_len(it.prefix_len())).sum();
        let are_networks_left_out = length > NETWORKS_MAX;
        if are_networks_left_out {
            trusted.networks.clear();
        }
        Self { has_tokens, trusted, are_networks_left_out }
    }

    /// Whether even the programs on the node's own host need a token. A node without tokens would then be a way around it.
    #[must_use]
    pub const fn requires_tokens(&self) -> bool {
        self.has_tokens && !self.trusted.own_host
    }

    /// Whether the node serves a client. If its networks are left out, those of the `usual` list stand in for them, since the
    /// nodes of a mesh mostly share their settings.
    #[must_use]
    pub fn serves(&self, client: ClientAddress, has_token: bool, usual: &Trusted) -> bool {
        (self.has_tokens && has_token)
            || self.trusted.covers(client)
            || (self.are_networks_left_out && usual.networks.iter().any(|it| it.contains(&client.ip)))
    }

    /// See the [module](self).
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let flags = (u8::from(self.has_tokens) * HAS_TOKENS)
            | (u8::from(self.trusted.own_host) * OWN_HOST)
            | (u8::from(self.trusted.any) * ANY)
            | (u8::from(self.are_networks_left_out) * LEFT_OUT);
        let mut bytes = vec![flags, self.trusted.networks.len() as u8];
        for network in &self.trusted.networks {
            let (family, address) = match network.addr() {
                IpAddr::V4(ip) => (0, ip.octets().to_vec()),
                IpAddr::V6(ip) => (IPV6, ip.octets().to_vec()),
            };
            bytes.push(family + network.prefix_len());
            bytes.extend(address.into_iter().take(address_len(network.prefix_len())));
        }
        bytes
    }

    /// Read what [`Self::to_bytes`] has written, and ignore what follows it.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let ([flags, count], mut rest) = bytes.split_first_chunk()?;
        let has = |flag| flags & flag != 0;
        let networks = (0..*count).map(|_| take_network(&mut rest)).collect::<Option<_>>()?;
        Some(Self {
            has_tokens: has(HAS_TOKENS),
            trusted: Trusted { own_host: has(OWN_HOST), any: has(ANY), networks },
            are_networks_left_out: has(LEFT_OUT),
        })
    }
}

fn address_len(prefix_len: u8) -> usize {
    usize::from(prefix_len).div_ceil(8)
}

fn take_network(bytes: &mut &[u8]) -> Option<IpNet> {
    let first = *bytes.split_off_first()?;
    let prefix_len = first.checked_sub(IPV6).unwrap_or(first);
    let written = bytes.split_off(..address_len(prefix_len))?;

    let mut octets = [0; 16];
    octets.get_mut(..written.len())?.copy_from_slice(written);
    let [a, b, c, d, ..] = octets;
    IpNet::new(if first >= IPV6 { octets.into() } else { [a, b, c, d].into() }, prefix_len).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(source: &str, destination: &str) -> ClientAddress {
        ClientAddress::of(source.parse().unwrap(), destination.parse().unwrap())
    }

    fn trusted(list: &str) -> Trusted {
        list.parse().unwrap()
    }

    #[test]
    fn the_own_host_is_loopback_or_the_address_that_was_called_but_never_istios_proxy() {
        for (source, destination, is_own) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "10.0.0.1", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.2", true),
            ("10.0.0.1", "::ffff:10.0.0.1", true),
            ("fd00::1", "fd00::1", true),
            ("10.0.0.2", "10.0.0.1", false),
            ("fd00::2", "fd00::1", false),
            ("127.0.0.6", "10.0.0.1", false),
            ("::ffff:127.0.0.6", "127.0.0.6", false),
            ("::6", "fd00::1", false),
        ] {
            assert_eq!(at(source, destination).is_own_host, is_own, "{source} to {destination}");
        }
    }

    #[test]
    fn a_list_covers_what_it_names_and_nothing_else() {
        for (list, source, is_covered) in [
            ("", "127.0.0.1", false),
            ("localhost", "127.0.0.1", true),
            ("localhost", "10.0.0.2", false),
            ("10.0.0.0/24", "127.0.0.1", false),
            ("10.0.0.0/24", "::ffff:10.0.0.2", true),
            ("10.0.0.0/24", "10.0.1.2", false),
            ("::ffff:10.0.0.0/120", "10.0.0.2", true),
            ("::ffff:10.0.0.2", "10.0.0.2", true),
            ("10.0.0.3, 10.0.0.2", "10.0.0.2", true),
            ("10.0.0.3 fd00::/8", "fd00::2", true),
            ("0.0.0.0/0", "fd00::2", false),
            ("::/0", "10.0.0.2", false),
            ("ANY", "fd00::2", true),
        ] {
            assert_eq!(trusted(list).covers(at(source, "10.0.0.1")), is_covered, "{source} in {list:?}");
            assert_eq!(trusted(&trusted(list).to_string()), trusted(list));
        }
    }

    #[test]
    fn what_is_no_address_is_named() {
        for word in [
            "*",
            "all",
            "true",
            "0.0.0.0",
            "::",
            "web-1",
            "10.0.0.1:4151",
            "10.0.0.0/33",
            "10.0.0.7/24",
            "10.7.0.0/2",
            "10.0.0.*",
        ] {
            let error = format!("localhost,{word}").parse::<Trusted>().unwrap_err();
            assert!(error.contains(&format!("in place of {word:?}")), "{error}");
        }
    }

    #[test]
    fn tokens_are_required_unless_the_own_host_is_trusted() {
        for (list, is_required) in
            [("", true), ("10.0.0.0/8", true), ("localhost", false), ("127.0.0.0/8", false), ("any", false)]
        {
            assert_eq!(Admission::new(true, trusted(list)).requires_tokens(), is_required, "{list}");
            assert!(!Admission::new(false, trusted(list)).requires_tokens());
        }
    }

    #[test]
    fn a_list_that_is_too_long_to_announce_is_taken_for_the_usual_one() {
        let long = trusted(&String::from_iter((1..50).map(|host| format!("10.0.{host}.1,"))));
        let heard = Admission::parse(&Admission::new(false, long.clone()).to_bytes()).unwrap();
        let client = at("10.0.49.1", "10.0.0.1");
        assert!(heard.serves(client, false, &long));
        assert!(!heard.serves(client, true, &trusted("any")));
    }

    proptest! {
        #[test]
        fn an_admission_is_read_as_it_was_written(
            networks in prop::collection::vec((any::<IpAddr>(), any::<u8>()), 0..8),
            [has_tokens, own_host, any] in any::<[bool; 3]>(),
        ) {
            let networks = networks.into_iter().filter_map(|(ip, bits)| IpNet::new(ip, bits % 129).ok()).collect();
            let admission = Admission::new(has_tokens, Trusted { own_host, any, networks });
            let bytes = admission.to_bytes();
            prop_assert!(bytes.len() <= 2 + NETWORKS_MAX);
            prop_assert_eq!(Admission::parse(&[&bytes[..], b"later"].concat()), Some(admission));
        }

        #[test]
        fn no_bytes_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            drop(Admission::parse(&bytes));
        }
    }
}
