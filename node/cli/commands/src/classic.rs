//! The names of NSQ's programs: started through a link called `nsqd` or `nsq_tail`, the binary acts as that
//! program.

use std::{
    ffi::{OsStr, OsString},
    path::Path,
};

use bruit_http::listen::Address;
use bruit_node::{Ready, Sockets};

use super::settings::Persona;

/// NSQ's programs, and the equivalent commands.
const PROGRAMS: [(&str, &str); 9] = [
    ("nsqd", "nsqd"),
    ("nsqlookupd", "nsqlookupd"),
    ("nsqadmin", "nsqadmin"),
    ("nsq_stat", "stat"),
    ("nsq_tail", "tail"),
    ("nsq_to_file", "to-file"),
    ("nsq_to_http", "to-http"),
    ("nsq_to_nsq", "to-mesh"),
    ("to_nsq", "pub"),
];

/// Hidden flag of the commands that differ from the program of NSQ: it makes them do what that program does.
const CLASSIC: &str = "--classic";
/// The commands that have it.
const DIFFERENT: [&str; 2] = ["pub", "tail"];

/// The NSQ version that these programs emulate, in NSQ's form. Parsers expect one word of letters, digits, dots
/// and dashes after `w/`.
const VERSION: &str = concat!("v1.3.0 (built w/bruit-", env!("CARGO_PKG_VERSION"), ")");

/// Take `bruit /nsqd -flag` for `/nsqd -flag`. NSQ's image has no entry point, so Compose files and pods name one of its
/// programs in their arguments, and bruit's image puts `bruit` before these.
pub(super) fn without_entry_point(mut argv: Vec<OsString>) -> Vec<OsString> {
    let program_at = |at: usize| {
        let name = Path::new(argv.get(at)?).file_name()?;
        PROGRAMS.iter().find(|(program, _)| name == *program)
    };
    // `bruit nsqd` is a command as it is.
    if program_at(0).is_none() && program_at(1).is_some_and(|(_, command)| argv[1] != *command) {
        argv.remove(0);
    }
    argv
}

/// Return why the binary cannot run under its name, if it cannot. Without this check, a link with a wrong name
/// would start a node that listens on all addresses.
pub(super) fn refusal(argv: &[OsString]) -> Option<String> {
    let name = Path::new(argv.first()?).file_name()?.to_str()?;
    // A downloaded binary has its version in its name.
    if name.starts_with("bruit") || PROGRAMS.iter().any(|(program, _)| *program == name) {
        return None;
    }
    let programs = PROGRAMS.map(|(program, _)| program).join(", ");
    Some(format!("{name:?} is not a program that bruit can be: name the file or link bruit, {programs}"))
}

/// Expand the program's name into a command: `nsqd -flag` becomes `bruit nsqd -flag`. If the command line only
/// asks for the version, also return the text to print instead.
pub(super) fn unfold(mut argv: Vec<OsString>) -> (Vec<OsString>, Option<String>) {
    let named = argv.first().and_then(|path| Path::new(path).file_name()).and_then(OsStr::to_str);
    let named = named.map(str::to_owned);
    if let Some((_, command)) = PROGRAMS.iter().find(|(program, _)| named.as_deref() == Some(*program)) {
        let flag = DIFFERENT.contains(command).then_some(CLASSIC);
        argv.splice(1..1, [*command].into_iter().chain(flag).map(OsString::from));
    }
    let program = PROGRAMS.iter().find(|(program, command)| {
        argv.get(1).is_some_and(|given| given == command)
            && (named.as_deref() == Some(*program) || *program == *command)
    });
    let asks = |argument: &OsString| {
        let flag =
            argument.to_str().and_then(|text| text.strip_prefix("--").or_else(|| text.strip_prefix('-')));
        matches!(flag, Some("version" | "version=true"))
    };
    let version = program.filter(|_| argv.iter().skip(2).take_while(|argument| *argument != "--").any(asks));
    let version = version.map(|(program, _)| format!("{program} {VERSION}"));
    (argv, version)
}

/// Make the help of a link name that link alone, not the command that it stands for.
pub(super) fn name_usage(command: clap::Command, argv: &[OsString]) -> clap::Command {
    let link = argv.first().and_then(|path| Path::new(path).file_name());
    match PROGRAMS.iter().find(|(program, _)| link.is_some_and(|link| link == *program)) {
        Some((program, name)) => {
            command.mut_subcommand(name, |it| it.override_usage(format!("{program} [OPTIONS]")))
        }
        None => command,
    }
}

/// Log the startup lines of nsqd and nsqlookupd, which scripts wait for.
pub(super) fn greet(persona: Persona, ready: &Ready, sockets: &Sockets) {
    tracing::info!("{} {VERSION}", persona.name());
    tracing::info!("ID: {}", ready.node_id);
    let (tcp, http) = match persona {
        Persona::Nsqlookupd => (ready.registry_address, ready.lookup_http_address),
        _ => (Some(ready.tcp_address), ready.http_address),
    };
    if let Some(tcp) = sockets.tcp.clone().map(Address::Unix).or(tcp.map(Address::Tcp)) {
        tracing::info!("TCP: listening on {tcp}");
    }
    if let Some(http) = sockets.http.clone().map(Address::Unix).or(http.map(Address::Tcp)) {
        tracing::info!("HTTP: listening on {http}");
    }
    if let Some(https) = ready.https_address {
        tracing::info!("HTTPS: listening on {https}");
    }
    if let Some(mesh) = &ready.mesh {
        tracing::info!("MESH: gossip on {} (UDP), cluster {}", mesh.gossip, mesh.cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unfolded(argv: &[&str]) -> (Vec<String>, Option<String>) {
        let (argv, version) = unfold(argv.iter().map(OsString::from).collect());
        (argv.into_iter().map(|argument| argument.into_string().unwrap()).collect(), version)
    }

    #[test]
    fn a_link_named_like_a_program_of_nsq_is_that_program() {
        assert_eq!(unfolded(&["/usr/bin/nsqd", "-verbose"]).0, ["/usr/bin/nsqd", "nsqd", "-verbose"]);
        assert_eq!(unfolded(&["nsq_to_nsq", "--topic=t"]).0, ["nsq_to_nsq", "to-mesh", "--topic=t"]);
        assert_eq!(unfolded(&["bruit", "tail", "t"]).0, ["bruit", "tail", "t"]);
        assert_eq!(unfolded(&["to_nsq", "-topic=t"]).0, ["to_nsq", "pub", "--classic", "-topic=t"]);
        assert_eq!(unfolded(&["nsq_tail", "-topic=t"]).0, ["nsq_tail", "tail", "--classic", "-topic=t"]);
    }

    #[test]
    fn only_names_that_mean_something_start_anything() {
        let refused = |path: &str| refusal(&[path.into()]).unwrap_or_default();
        for name in ["bruit", "./bruit-1.2.3", "/usr/bin/nsqd", "nsqadmin", "nsq_to_file", "to_nsq"] {
            assert_eq!(refused(name), "", "{name}");
        }
        assert!(
            refused("nsqdx")
                .starts_with("\"nsqdx\" is not a program that bruit can be: name the file or link")
        );
    }

    #[test]
    fn a_program_of_nsq_tells_its_version_in_its_form() {
        let form =
            |program: &str| Some(format!("{program} v1.3.0 (built w/bruit-{})", env!("CARGO_PKG_VERSION")));
        assert_eq!(unfolded(&["nsqd", "-tcp-address=:1", "-version"]).1, form("nsqd"));
        assert_eq!(unfolded(&["bruit", "nsqlookupd", "--version"]).1, form("nsqlookupd"));
        assert_eq!(unfolded(&["./nsq_tail", "--version=true"]).1, form("nsq_tail"));
        assert_eq!(unfolded(&["bruit", "--version"]).1, None);
        assert_eq!(unfolded(&["bruit", "tail", "--version"]).1, None);
        assert_eq!(unfolded(&["nsqd", "--", "-version"]).1, None);
    }
}
