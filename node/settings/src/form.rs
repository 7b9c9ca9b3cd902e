//! How values are written.
//!
//! Each form parses a text and shows a value; errors say what to write instead. For a value that is shown as
//! `Display` shows it, the function that parses it is the form.

use std::{
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs},
    path::PathBuf,
    time::Duration,
};

use bruit_cluster::GOSSIP_PORT;
use bruit_fetch::Url;
use bruit_journal::DurabilityRule;
use bruit_wire::{Endpoint, InvalidSize, Listening, parse_duration, parse_size, show_duration, show_size};

use super::choice::Word;

/// A way to write values of type `T`.
pub(super) trait Form<T> {
    /// Parse a value. The error completes a sentence that begins with the setting and the text.
    fn parse(&self, text: &str) -> Result<T, String>;
    /// Show a value so that [`Form::parse`] reads it back.
    fn show(&self, value: &T) -> String;
}

impl<T: ToString, F: Fn(&str) -> Result<T, String>> Form<T> for F {
    fn parse(&self, text: &str) -> Result<T, String> {
        self(text)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A value in the form `F`, or empty for none.
pub(super) struct Optional<F>(pub(super) F);
/// Values in the form `F`, separated by commas.
pub(super) struct List<F>(pub(super) F);
/// `250ms`, `1h30m`, `7d`.
pub(super) struct GoDuration;
/// `65536`, `64KiB`, `1MB`.
pub(super) struct Size;
/// A directory.
pub(super) struct PathText;
/// A port to announce, or 0 for the listening port.
pub(super) struct PortOrSame;
/// `PATTERN=LEVEL` rules, separated by commas.
pub(super) struct Rules;
/// A URL, as this function reads it.
pub(super) struct UrlBy(pub(super) fn(&str) -> Result<Url, String>);
/// A file, or empty.
pub(super) struct PathOrNone;

impl<T, F: Form<T>> Form<Option<T>> for Optional<F> {
    fn parse(&self, text: &str) -> Result<Option<T>, String> {
        if text.is_empty() { Ok(None) } else { self.0.parse(text).map(Some) }
    }

    fn show(&self, value: &Option<T>) -> String {
        value.as_ref().map(|value| self.0.show(value)).unwrap_or_default()
    }
}

impl<T, F: Form<T>> Form<Vec<T>> for List<F> {
    fn parse(&self, text: &str) -> Result<Vec<T>, String> {
        parts(text).map(|part| self.0.parse(part)).collect()
    }

    fn show(&self, values: &Vec<T>) -> String {
        Vec::from_iter(values.iter().map(|value| self.0.show(value))).join(",")
    }
}

/// Prefix of log lines.
pub(super) fn log_prefix(text: &str) -> Result<String, String> {
    if text.chars().any(char::is_control) {
        return Err("contains control characters: write plain text".to_owned());
    }
    Ok(text.to_owned())
}

impl Form<Duration> for GoDuration {
    fn parse(&self, text: &str) -> Result<Duration, String> {
        parse_duration(text).map_err(|error| error.to_string())
    }

    fn show(&self, value: &Duration) -> String {
        show_duration(*value)
    }
}

impl<T: Copy + TryFrom<u64> + TryInto<u64>> Form<T> for Size {
    fn parse(&self, text: &str) -> Result<T, String> {
        let bytes = parse_size(text).map_err(|error| error.to_string())?;
        T::try_from(bytes).map_err(|_| InvalidSize::TooLarge.to_string())
    }

    fn show(&self, value: &T) -> String {
        show_size((*value).try_into().unwrap_or(u64::MAX))
    }
}

/// A plain number.
pub(super) fn count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let number: u64 = text.trim().parse().map_err(|_| "is not a whole number".to_owned())?;
    T::try_from(number).map_err(|_| "is larger than this machine can count".to_owned())
}

pub(super) fn any_text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// A name or an IP address.
pub(super) fn host(text: &str) -> Result<String, String> {
    let advice = "cannot be used: write a name or an IP address alone, without http:// and without a port";
    Endpoint::new(text, GOSSIP_PORT).ok_or(advice)?;
    Ok(text.to_owned())
}

pub(super) fn url(text: &str) -> Result<Url, String> {
    Url::parse(text).ok_or_else(|| "should be a URL such as http://host/path".to_owned())
}

impl Form<Url> for UrlBy {
    fn parse(&self, text: &str) -> Result<Url, String> {
        self.0(text)
    }

    fn show(&self, value: &Url) -> String {
        value.for_its_author()
    }
}

/// The non-empty parts of a comma-separated list.
pub(super) fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

impl Form<PathBuf> for PathText {
    fn parse(&self, text: &str) -> Result<PathBuf, String> {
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

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }
}

/// Parse an address to listen on: `host:port`, or `:port` for all addresses of the machine. The error completes a sentence
/// that begins with the text.
pub fn address(text: &str) -> Result<SocketAddr, String> {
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

/// The Unix socket that `text` names, if any. The path is absolute, since commands ask the node for it.
pub(super) fn socket_path(text: &str) -> Option<PathBuf> {
    std::path::absolute(Endpoint::unix(text)?.path()?).ok()
}

impl Form<Option<u16>> for PortOrSame {
    fn parse(&self, text: &str) -> Result<Option<u16>, String> {
        let port: u16 =
            text.trim().parse().map_err(|_| "is not a port: write a number from 0 to 65535".to_owned())?;
        Ok((port != 0).then_some(port))
    }

    fn show(&self, value: &Option<u16>) -> String {
        value.unwrap_or(0).to_string()
    }
}

impl Form<Vec<DurabilityRule>> for Rules {
    fn parse(&self, text: &str) -> Result<Vec<DurabilityRule>, String> {
        text.split(',').filter(|rule| !rule.is_empty()).map(rule).collect()
    }

    fn show(&self, value: &Vec<DurabilityRule>) -> String {
        let rules: Vec<String> =
            value.iter().map(|rule| format!("{}={}", rule.pattern, Word.show(&rule.durability))).collect();
        rules.join(",")
    }
}

/// Topics that are not copied.
pub(super) struct Uncopied;

impl Form<String> for Uncopied {
    fn parse(&self, text: &str) -> Result<String, String> {
        let advice = "is not a rule: write PATTERN=1, as in metrics.*=1; the other topics have --copies";
        match text.split_once('=') {
            Some((pattern, "1")) if !pattern.is_empty() => Ok(pattern.to_owned()),
            _ => Err(advice.to_owned()),
        }
    }

    fn show(&self, pattern: &String) -> String {
        format!("{pattern}=1")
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
    let durability = Word.parse(level).map_err(|error| format!("({level}) {error}"))?;
    Ok(DurabilityRule { pattern: pattern.to_owned(), durability })
}

/// `debug`, `info`, `warn`, `error` or `fatal`.
pub(super) fn level(text: &str) -> Result<String, String> {
    let level = text.trim().to_ascii_lowercase();
    log_level(&level).ok_or("is not a log level: write debug, info, warn, error or fatal")?;
    Ok(level)
}

/// `host:port`
pub(super) fn endpoint(text: &str) -> Result<Endpoint, String> {
    Endpoint::parse(text, None).map_err(|error| error.to_string())
}

/// `host:port` of another node; the port is optional.
pub(super) fn peer(text: &str) -> Result<Endpoint, String> {
    Endpoint::parse(text, Some(GOSSIP_PORT)).map_err(|error| format!("cannot be used: {text:?} {error}"))
}

impl Form<Option<PathBuf>> for PathOrNone {
    fn parse(&self, text: &str) -> Result<Option<PathBuf>, String> {
        Ok((!text.is_empty()).then(|| text.into()))
    }

    fn show(&self, value: &Option<PathBuf>) -> String {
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

    fn reads<T: PartialEq + Debug, F: Form<T>>(form: F, cases: &[(&str, T)]) {
        for (text, expected) in cases {
            assert_eq!(form.parse(text).as_ref(), Ok(expected), "{text}");
            assert_eq!(
                form.parse(&form.show(expected)).as_ref(),
                Ok(expected),
                "{text} shown and read again"
            );
        }
    }

    fn refuses<T: PartialEq + Debug, F: Form<T>>(form: F, texts: &[&str], because: &str) {
        for text in texts {
            let error = form.parse(text).unwrap_err();
            assert!(error.contains(because), "{text}: {error}");
        }
    }

    #[test]
    fn counts_are_whole_numbers() {
        reads(count, &[("0", 0_usize), ("2500", 2500)]);
        for text in ["", "-1", "1k", "99999999999999999999"] {
            assert!(count::<u64>(text).unwrap_err().contains("whole number"), "{text}");
        }
    }

    #[test]
    fn addresses_are_host_and_port_and_the_host_may_be_left_out() {
        reads(
            address,
            &[
                ("127.0.0.1:4150", ([127, 0, 0, 1], 4150).into()),
                (":4150", ([0, 0, 0, 0], 4150).into()),
                ("*:4150", ([0, 0, 0, 0], 4150).into()),
                ("[::1]:0", "[::1]:0".parse().unwrap()),
                ("::1:4150", "[::1]:4150".parse().unwrap()),
            ],
        );
        let localhost = address.parse("localhost:4150").unwrap();
        assert!(localhost.ip().is_loopback() && localhost.port() == 4150);
        refuses(address, &["", "4150", "127.0.0.1", "127.0.0.1:", "127.0.0.1:99999", ":x"], "host:port");
        reads(Optional(address), &[("", None), (":4151", Some(([0, 0, 0, 0], 4151).into()))]);
        reads(PortOrSame, &[("0", None), ("4150", Some(4150))]);
        refuses(PortOrSame, &["", "65536", "-1", "http"], "0 to 65535");
    }

    #[test]
    fn what_clients_are_told_is_a_host_alone() {
        let hosts = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        reads(List(host), &[("", hosts(&[])), ("q1.shop, ::1", hosts(&["q1.shop", "::1"]))]);
        refuses(
            List(host),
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
        reads(level, &[("debug ", "debug".to_owned())]);
        reads(count, &[(" 7 ", 7_u64)]);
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
        reads(level, &[("INFO", "info".to_owned()), ("fatal", "fatal".to_owned())]);
        assert_eq!(log_level("fatal"), Some(tracing::Level::ERROR));
        refuses(level, &["", "trace", "loud"], "debug, info, warn, error or fatal");
    }

    #[test]
    fn other_nodes_are_hosts_and_the_port_may_be_left_out() {
        let shown = |text| List(peer).parse(text).map(|peers| List(peer).show(&peers));
        assert_eq!(shown(" a, b:2 ,::1,").as_deref(), Ok("a:4160,b:2,[::1]:4160"));
        assert_eq!(shown("").as_deref(), Ok(""));
        refuses(
            List(peer),
            &["a,b:x"],
            "\"b:x\" is not a valid address: write host:port, or a host alone for port 4160",
        );
        for text in ["", "127.0.0.1:8125", "[::1]:8125"] {
            assert_eq!(Optional(endpoint).show(&Optional(endpoint).parse(text).unwrap()), text);
        }
        refuses(Optional(endpoint), &["host", "host:0"], "write host:port");
    }
}
