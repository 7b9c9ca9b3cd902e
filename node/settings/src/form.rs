//! How values are written.
//!
//! Each form parses a text and shows a value; errors say what to write instead.

use std::{
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs},
    path::PathBuf,
    time::Duration,
};

use bruit_access::http_client::{HttpServer, redacted};
use bruit_cluster::GOSSIP_PORT;
use bruit_journal::DurabilityRule;
use bruit_node::Webhook;
use bruit_wire::{Endpoint, InvalidSize, Listening, parse_duration, parse_size, show_duration, show_size};

use super::choice::Word;

/// A way to write values of type `T`.
pub(super) trait Form<T> {
    /// Parse a value. The error completes a sentence that begins with the setting and the text.
    fn parse(text: &str) -> Result<T, String>;
    /// Show a value so that [`Form::parse`] reads it back.
    fn show(value: &T) -> String;
}

/// `250ms`, `1h30m`, `7d`.
pub(super) struct GoDuration;
/// `65536`, `64KiB`, `1MB`.
pub(super) struct Size;
/// A plain number.
pub(super) struct Count;
/// Any text.
pub(super) struct Text;
/// Names or IP addresses, separated by commas.
pub(super) struct Hosts;
/// A directory.
pub(super) struct PathText;
/// `host:port`, or `:port` for all addresses of the machine.
pub(super) struct Address;
/// As [`Address`], or empty to turn it off.
pub(super) struct AddressOrOff;
/// A port to announce, or 0 for the listening port.
pub(super) struct PortOrSame;
/// `PATTERN=LEVEL` rules, separated by commas.
pub(super) struct Rules;
/// `debug`, `info`, `warn`, `error` or `fatal`.
pub(super) struct LogLevel;
/// Prefix of log lines, or empty.
pub(super) struct LogPrefix;
/// `host:port`, or empty.
pub(super) struct HostOrOff;
/// `host:port` of other nodes, separated by commas; the port is optional.
pub(super) struct Peers;
/// A file, or empty.
pub(super) struct PathOrNone;
/// A URL, or empty.
pub(super) struct WebhookOrNone;

impl Form<Option<String>> for LogPrefix {
    fn parse(text: &str) -> Result<Option<String>, String> {
        if text.chars().any(char::is_control) {
            return Err("holds control characters: write plain text".to_owned());
        }
        Ok((!text.is_empty()).then(|| text.to_owned()))
    }

    fn show(value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }
}

impl Form<Duration> for GoDuration {
    fn parse(text: &str) -> Result<Duration, String> {
        parse_duration(text).map_err(|error| error.to_string())
    }

    fn show(value: &Duration) -> String {
        show_duration(*value)
    }
}

impl<T: Copy + TryFrom<u64> + TryInto<u64>> Form<T> for Size {
    fn parse(text: &str) -> Result<T, String> {
        let bytes = parse_size(text).map_err(|error| error.to_string())?;
        T::try_from(bytes).map_err(|_| InvalidSize::TooLarge.to_string())
    }

    fn show(value: &T) -> String {
        show_size((*value).try_into().unwrap_or(u64::MAX))
    }
}

impl<T: Copy + TryFrom<u64> + TryInto<u64>> Form<T> for Count {
    fn parse(text: &str) -> Result<T, String> {
        let number: u64 = text.trim().parse().map_err(|_| "is not a whole number".to_owned())?;
        T::try_from(number).map_err(|_| "is larger than this machine can count".to_owned())
    }

    fn show(value: &T) -> String {
        (*value).try_into().unwrap_or(u64::MAX).to_string()
    }
}

impl Form<String> for Text {
    fn parse(text: &str) -> Result<String, String> {
        Ok(text.to_owned())
    }

    fn show(value: &String) -> String {
        value.clone()
    }
}

impl Form<Vec<String>> for Hosts {
    fn parse(text: &str) -> Result<Vec<String>, String> {
        let host = |part: &str| {
            let is_host = Endpoint::new(part, GOSSIP_PORT).is_some();
            is_host.then(|| part.to_owned()).ok_or_else(|| {
                "cannot be used: write a name or an IP address alone, without http:// and without a port"
                    .to_owned()
            })
        };
        parts(text).map(host).collect()
    }

    fn show(value: &Vec<String>) -> String {
        value.join(",")
    }
}

impl Form<Option<Webhook>> for WebhookOrNone {
    fn parse(text: &str) -> Result<Option<Webhook>, String> {
        if text.is_empty() {
            return Ok(None);
        }
        let parsed =
            HttpServer::parse(text).ok_or_else(|| "should be a URL such as http://host/path".to_owned())?;
        Ok(Some(Webhook { server: parsed.0, target: parsed.1, text: redacted(text) }))
    }

    fn show(value: &Option<Webhook>) -> String {
        value.as_ref().map(|webhook| webhook.text.clone()).unwrap_or_default()
    }
}

/// The non-empty parts of a comma-separated list.
pub(super) fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

impl Form<PathBuf> for PathText {
    fn parse(text: &str) -> Result<PathBuf, String> {
        if text.is_empty() {
            return Err("is empty: name a directory".to_owned());
        }
        if text == "~" || text.starts_with("~/") {
            return Err(format!(
                "begins with ~, which only a shell replaces: write the whole path, or ./{text} if that is the directory's name"
            ));
        }
        Ok(text.into())
    }

    fn show(value: &PathBuf) -> String {
        value.display().to_string()
    }
}

impl Form<SocketAddr> for Address {
    fn parse(text: &str) -> Result<SocketAddr, String> {
        // Only Rust's own form has the zone of an IPv6 address.
        if let Ok(address) = text.parse() {
            return Ok(address);
        }
        let Listening { host, port } = Listening::parse(text).map_err(|error| error.to_string())?;
        let Some(host) = host else { return Ok((Ipv4Addr::UNSPECIFIED, port).into()) };
        let found = (host.as_str(), port).to_socket_addrs();
        let found: Vec<SocketAddr> = found.map_err(|error| format!("cannot be found: {error}"))?.collect();
        // For a name with several addresses, Go also takes the first IPv4 address.
        let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
        first.copied().ok_or_else(|| "has no address".to_owned())
    }

    fn show(value: &SocketAddr) -> String {
        value.to_string()
    }
}

/// The Unix socket that `text` names, if any. The path is absolute, since commands ask the node for it.
pub(super) fn socket_path(text: &str) -> Option<PathBuf> {
    std::path::absolute(Endpoint::unix(text)?.path()?).ok()
}

/// Parse an address to listen on. The error completes a sentence that begins with the text.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    Address::parse(text)
}

impl Form<Option<SocketAddr>> for AddressOrOff {
    fn parse(text: &str) -> Result<Option<SocketAddr>, String> {
        if text.is_empty() { Ok(None) } else { Address::parse(text).map(Some) }
    }

    fn show(value: &Option<SocketAddr>) -> String {
        value.map(|address| address.to_string()).unwrap_or_default()
    }
}

impl Form<Option<u16>> for PortOrSame {
    fn parse(text: &str) -> Result<Option<u16>, String> {
        let port: u16 =
            text.trim().parse().map_err(|_| "is not a port: write a number from 0 to 65535".to_owned())?;
        Ok((port != 0).then_some(port))
    }

    fn show(value: &Option<u16>) -> String {
        value.unwrap_or(0).to_string()
    }
}

impl Form<Vec<DurabilityRule>> for Rules {
    fn parse(text: &str) -> Result<Vec<DurabilityRule>, String> {
        text.split(',').filter(|rule| !rule.is_empty()).map(rule).collect()
    }

    fn show(value: &Vec<DurabilityRule>) -> String {
        let rules: Vec<String> =
            value.iter().map(|rule| format!("{}={}", rule.pattern, Word::show(&rule.durability))).collect();
        rules.join(",")
    }
}

/// Topics that are not copied.
pub(super) struct Uncopied;

impl Form<Vec<String>> for Uncopied {
    fn parse(text: &str) -> Result<Vec<String>, String> {
        let pattern = |rule: &str| match rule.split_once('=') {
            Some((pattern, "1")) if !pattern.is_empty() => Ok(pattern.to_owned()),
            _ => Err("is not a rule: write PATTERN=1, as in metrics.*=1; the other topics have --copies"
                .to_owned()),
        };
        parts(text).map(pattern).collect()
    }

    fn show(value: &Vec<String>) -> String {
        value.iter().map(|pattern| format!("{pattern}=1")).collect::<Vec<_>>().join(",")
    }
}

fn rule(text: &str) -> Result<DurabilityRule, String> {
    let Some((pattern, level)) = text.split_once('=') else {
        return Err("is not a rule: write PATTERN=LEVEL, as in metrics.*=os".to_owned());
    };
    let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '*');
    if pattern.is_empty() || !pattern.chars().all(is_of_a_name) {
        return Err(format!(
            "cannot match a topic: {pattern:?} should be made of letters, digits, '.', '_', '-', and '*' for \
             any run of them"
        ));
    }
    let durability = Word::parse(level).map_err(|error| format!("({level}) {error}"))?;
    Ok(DurabilityRule { pattern: pattern.to_owned(), durability })
}

impl Form<String> for LogLevel {
    fn parse(text: &str) -> Result<String, String> {
        let level = text.trim().to_ascii_lowercase();
        let is_known = log_level(&level).is_some();
        is_known
            .then_some(level)
            .ok_or_else(|| "is not a log level: write debug, info, warn, error or fatal".to_owned())
    }

    fn show(value: &String) -> String {
        value.clone()
    }
}

impl Form<Option<Endpoint>> for HostOrOff {
    fn parse(text: &str) -> Result<Option<Endpoint>, String> {
        if text.is_empty() {
            return Ok(None);
        }
        Endpoint::parse(text, None).map(Some).map_err(|error| error.to_string())
    }

    fn show(value: &Option<Endpoint>) -> String {
        value.as_ref().map(Endpoint::to_string).unwrap_or_default()
    }
}

impl Form<Vec<Endpoint>> for Peers {
    fn parse(text: &str) -> Result<Vec<Endpoint>, String> {
        let peer = |part| {
            Endpoint::parse(part, Some(GOSSIP_PORT))
                .map_err(|error| format!("cannot be used: {part:?} {error}"))
        };
        parts(text).map(peer).collect()
    }

    fn show(value: &Vec<Endpoint>) -> String {
        value.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }
}

impl Form<Option<PathBuf>> for PathOrNone {
    fn parse(text: &str) -> Result<Option<PathBuf>, String> {
        Ok((!text.is_empty()).then(|| text.into()))
    }

    fn show(value: &Option<PathBuf>) -> String {
        value.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    }
}

/// The level that corresponds to NSQ's log level `text`, or `None` if there is no such level.
pub fn log_level(text: &str) -> Option<tracing::Level> {
    Some(match text {
        "debug" => tracing::Level::DEBUG,
        "info" => tracing::Level::INFO,
        "warn" => tracing::Level::WARN,
        "error" | "fatal" => tracing::Level::ERROR,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use bruit_journal::Durability;

    use super::*;

    fn reads<T: PartialEq + Debug, F: Form<T>>(_: F, cases: &[(&str, T)]) {
        for (text, expected) in cases {
            assert_eq!(F::parse(text).as_ref(), Ok(expected), "{text}");
            assert_eq!(F::parse(&F::show(expected)).as_ref(), Ok(expected), "{text} shown and read again");
        }
    }

    fn refuses<T: PartialEq + Debug, F: Form<T>>(_: F, texts: &[&str], because: &str) {
        for text in texts {
            let error = F::parse(text).unwrap_err();
            assert!(error.contains(because), "{text}: {error}");
        }
    }

    #[test]
    fn counts_are_whole_numbers() {
        reads(Count, &[("0", 0_usize), ("2500", 2500)]);
        for text in ["", "-1", "1k", "99999999999999999999"] {
            assert!(<Count as Form<u64>>::parse(text).unwrap_err().contains("whole number"), "{text}");
        }
    }

    #[test]
    fn addresses_are_host_and_port_and_the_host_may_be_left_out() {
        reads(
            Address,
            &[
                ("127.0.0.1:4150", ([127, 0, 0, 1], 4150).into()),
                (":4150", ([0, 0, 0, 0], 4150).into()),
                ("*:4150", ([0, 0, 0, 0], 4150).into()),
                ("[::1]:0", "[::1]:0".parse().unwrap()),
                ("::1:4150", "[::1]:4150".parse().unwrap()),
            ],
        );
        let localhost = Address::parse("localhost:4150").unwrap();
        assert!(localhost.ip().is_loopback() && localhost.port() == 4150);
        refuses(Address, &["", "4150", "127.0.0.1", "127.0.0.1:", "127.0.0.1:99999", ":x"], "host:port");
        reads(AddressOrOff, &[("", None), (":4151", Some(([0, 0, 0, 0], 4151).into()))]);
        reads(PortOrSame, &[("0", None), ("4150", Some(4150))]);
        refuses(PortOrSame, &["", "65536", "-1", "http"], "0 to 65535");
    }

    #[test]
    fn what_clients_are_told_is_a_host_alone() {
        let hosts = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        reads(Hosts, &[("", hosts(&[])), ("q1.shop, ::1", hosts(&["q1.shop", "::1"]))]);
        refuses(
            Hosts,
            &["http://q1.shop:4150/", "q1.shop:4150", "a,b c"],
            "without http:// and without a port",
        );
    }

    #[test]
    fn a_directory_is_named_as_a_whole() {
        reads(PathText, &[("/data", "/data".into()), ("./~/x", "./~/x".into())]);
        refuses(PathText, &["~", "~/x"], "write the whole path");
    }

    #[test]
    fn a_space_too_many_does_no_harm() {
        reads(LogLevel, &[("debug ", "debug".to_owned())]);
        reads(Count, &[(" 7 ", 7_u64)]);
        reads(Word, &[("true ", true)]);
    }

    #[test]
    fn durability_rules_are_pattern_and_level() {
        let rule = |pattern: &str, durability| DurabilityRule { pattern: pattern.to_owned(), durability };
        reads(
            Rules,
            &[
                ("", vec![]),
                ("metrics.*=os", vec![rule("metrics.*", Durability::Os)]),
                ("a=fsync,*=os", vec![rule("a", Durability::Fsync), rule("*", Durability::Os)]),
            ],
        );
        refuses(Rules, &["metrics"], "PATTERN=LEVEL");
        refuses(Rules, &["=os", "a b=os", "a#ephemeral=os"], "letters, digits");
        refuses(Rules, &["a=disk", "a=memory"], "write fsync or os");
    }

    #[test]
    fn log_levels_are_those_of_nsqd() {
        reads(LogLevel, &[("INFO", "info".to_owned()), ("fatal", "fatal".to_owned())]);
        assert_eq!(log_level("fatal"), Some(tracing::Level::ERROR));
        refuses(LogLevel, &["", "trace", "loud"], "debug, info, warn, error or fatal");
    }

    #[test]
    fn other_nodes_are_hosts_and_the_port_may_be_left_out() {
        let shown = |text| Peers::parse(text).map(|peers| Peers::show(&peers));
        assert_eq!(shown(" a, b:2 ,::1,").as_deref(), Ok("a:4160,b:2,[::1]:4160"));
        assert_eq!(shown("").as_deref(), Ok(""));
        refuses(
            Peers,
            &["a,b:x"],
            "\"b:x\" is not a valid address: write host:port, or a host alone for port 4160",
        );
        for text in ["", "127.0.0.1:8125", "[::1]:8125"] {
            assert_eq!(HostOrOff::show(&HostOrOff::parse(text).unwrap()), text);
        }
        refuses(HostOrOff, &["host", "host:0"], "write host:port");
    }
}
