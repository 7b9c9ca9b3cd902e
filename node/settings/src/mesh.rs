//! The settings of the mesh: the choice of the secret, settings that follow from others, and checks.

use std::{fs, net::IpAddr, os::unix::fs::PermissionsExt, path::Path};

use bruit_cluster::GOSSIP_PORT;
use bruit_config::{Config, MeshConfig, Pki, SeedSource};
use bruit_gossip::Secret;
use bruit_wire::Endpoint;

use super::{Origin, SettingsError, form::parts};
use crate::text;

/// Size limit of a secret file, bytes: the secret takes 64, the rest is white space.
const SECRET_FILE_MAX: u64 = 1024;
/// Longest cluster name, bytes.
const CLUSTER_NAME_MAX: usize = 64;
/// Advice for addresses that need a secret.
const GET_A_SECRET: &str = "make a secret with `bruit key generate > secret` and give every node that file with \
                            --cluster-secret-file secret";

/// The name of a cluster.
pub(super) fn cluster_name(text: &str) -> Result<String, String> {
    let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let name = text.trim();
    let is_one = (1..=CLUSTER_NAME_MAX).contains(&name.len()) && name.chars().all(is_of_a_name);
    is_one.then(|| name.to_owned()).ok_or_else(|| {
        format!("cannot be used: write 1 to {CLUSTER_NAME_MAX} letters, digits, '.', '_' and '-'")
    })
}

/// Set the nodes to join, and the sources of more.
pub(super) fn apply_join(config: &mut Config, text: &str) -> Result<(), String> {
    let (mut join, mut sources) = (Vec::new(), Vec::new());
    for part in parts(text) {
        // Addresses come first: `file:4160` is a host.
        match (Endpoint::parse(part, Some(GOSSIP_PORT)), SeedSource::parse(part)) {
            (Ok(peer), _) => join.push(peer),
            (_, Ok(Some(source))) => sources.push(source),
            (_, Err(error)) => return Err(format!("cannot be used: {part:?} {error}")),
            (Err(error), Ok(None)) => return Err(format!("cannot be used: {part:?} {error}")),
        }
    }
    (config.mesh.join, config.mesh.seed_sources) = (join, sources);
    Ok(())
}

pub(super) fn show_join(config: &Config) -> String {
    let sources = config.mesh.seed_sources.iter().map(SeedSource::to_string);
    config.mesh.join.iter().map(Endpoint::to_string).chain(sources).collect::<Vec<_>>().join(",")
}

/// Read the secret from the file at `path`.
///
/// # Errors
/// A sentence that names the file, if the file cannot be read or holds no secret.
pub fn read_secret(path: &str) -> Result<Secret, String> {
    let text = text::read(Path::new(path), SECRET_FILE_MAX)
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    text.parse().map_err(|error| format!("{path} contains no secret: {error}"))
}

/// Parse a secret.
///
/// # Errors
/// A sentence that does not repeat the text.
pub fn parse_secret(text: &str) -> Result<Secret, String> {
    text.parse().map_err(|error| format!("this is not a secret: {error}"))
}

/// Choose the secret from the place with the highest precedence. Each place may give only one.
pub(super) fn choose_secret(given: Vec<(Secret, String, &Origin)>) -> Result<Option<Secret>, SettingsError> {
    let rank = |origin: &Origin| match origin {
        Origin::Flag => 3,
        Origin::Environment => 2,
        Origin::File { .. } => 1,
        Origin::Default => 0,
    };
    let mut best: Option<(Secret, String, &Origin)> = None;
    for (secret, name, origin) in given {
        match &best {
            Some((_, _, first)) if rank(first) > rank(origin) => {}
            Some((_, first_name, first)) if rank(first) == rank(origin) => {
                let both = format!("{first_name} and {name} both give the cluster's secret: leave one out");
                return Err(SettingsError(vec![both]));
            }
            _ => best = Some((secret, name, origin)),
        }
    }
    Ok(best.map(|(secret, ..)| secret))
}

/// Apply the mesh settings that follow from others. `given` tells whether the user has set a setting.
pub(super) fn settle(mesh: &mut MeshConfig, given: impl Fn(&str) -> bool) {
    if mesh.secret.is_some() && !given("gossip-address") {
        mesh.gossip_address = Some(([0, 0, 0, 0], 4160).into());
    }
    if let Some(gossip) = mesh.gossip_address.filter(|_| !given("mesh-address")) {
        mesh.mesh_address = gossip;
        // Several nodes on one machine then only need different gossip ports. Port 0 takes a free port for both.
        if gossip.port() != 0 {
            mesh.mesh_address.set_port(gossip.port().checked_add(1).unwrap_or(4161));
        }
    }
    let nothing = Path::new("");
    mesh.pki.take_if(|Pki { ca, cert, key }| [ca, cert, key].iter().all(|path| path.as_path() == nothing));
}

/// Warn of settings that may work, but are most likely mistakes.
pub(super) fn warn(mesh: &MeshConfig, secret_file: Option<&str>, warnings: &mut Vec<String>) {
    for peer in mesh.join.iter().filter(|peer| [4150, 4151].contains(&peer.port())) {
        warnings.push(format!(
            "--join {peer} names a port for clients, but nodes usually meet at {GOSSIP_PORT}: write --join {}",
            peer.host()
        ));
    }
    if let Some(path) = secret_file.filter(|path| is_open(path)) {
        warnings.push(format!("every user of this machine can read the cluster's secret: chmod 600 {path}"));
    }
}

/// Whether every user of this machine can read the file, which also needs access to all its parent directories.
fn is_open(path: &str) -> bool {
    let allows =
        |path: &Path, bit| fs::metadata(path).is_ok_and(|found| found.permissions().mode() & bit != 0);
    let Ok(path) = fs::canonicalize(path) else { return false };
    allows(&path, 0o004) && path.ancestors().skip(1).all(|folder| allows(folder, 0o001))
}

/// Report invalid settings in `problems`.
pub(super) fn check(mesh: &MeshConfig, problems: &mut Vec<String>) {
    if let Some(pki) = &mesh.pki {
        for (name, path) in [("ca", &pki.ca), ("cert", &pki.cert), ("key", &pki.key)] {
            if path.as_os_str().is_empty() {
                problems.push(format!(
                    "--mesh-{name}-file is missing: --mesh-ca-file, --mesh-cert-file and --mesh-key-file go \
                     together"
                ));
            }
        }
    }
    let Some(gossip) = mesh.gossip_address else {
        if mesh.has_seeds() {
            problems.push("--join needs a --gossip-address, which is turned off".to_owned());
        }
        return;
    };
    let quic = mesh.mesh_address;
    if gossip.port() != 0 && gossip.port() == quic.port() {
        problems.push(format!(
            "--gossip-address and --mesh-address both take UDP port {}: give them different ports",
            gossip.port()
        ));
    }
    if gossip.ip() != quic.ip() && !gossip.ip().is_unspecified() && !quic.ip().is_unspecified() {
        problems.push(format!(
            "--mesh-address is at {} and --gossip-address at {}: give both the same IP address, since peers \
             look for both at one",
            quic.ip(),
            gossip.ip()
        ));
    }
    if mesh.secret.is_none() {
        open(mesh, gossip.ip(), problems);
    }
}

/// Refuse addresses beyond this machine: without a secret, anyone could join.
fn open(mesh: &MeshConfig, gossip: IpAddr, problems: &mut Vec<String>) {
    let addresses = [("gossip", gossip), ("mesh", mesh.mesh_address.ip())];
    if let Some((name, address)) = addresses.iter().find(|(_, address)| !address.is_loopback()) {
        problems.push(format!(
            "--{name}-address is at {address}, which other machines can reach, but there is no secret: \
             {GET_A_SECRET}, or stay on 127.0.0.1"
        ));
    } else if let Some(peer) = mesh.join.iter().find(|peer| is_elsewhere(peer)) {
        problems.push(format!(
            "--join {peer} is on another machine, and without a secret a node talks to its own only: \
             {GET_A_SECRET}"
        ));
    }
}

/// Whether `peer` is certainly on another machine. A name may resolve to any address.
fn is_elsewhere(peer: &Endpoint) -> bool {
    peer.host().parse::<IpAddr>().is_ok_and(|address| !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::{super::tests::resolve, *};

    const SECRET: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

    fn mesh(flags: &[&str], environment: &[(&str, &str)]) -> MeshConfig {
        resolve(flags, environment).unwrap().config.mesh
    }

    fn refusal(flags: &[&str], because: &str) {
        let error = resolve(flags, &[]).unwrap_err();
        assert!(error.contains(because), "{flags:?}: {error}");
    }

    fn secret_file() -> (tempfile::NamedTempFile, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), format!("{SECRET}\n")).unwrap();
        let flag = format!("--cluster-secret-file={}", file.path().display());
        (file, flag)
    }

    #[test]
    fn a_node_without_a_secret_stays_on_loopback() {
        let alone = mesh(&[], &[]);
        assert_eq!(alone.gossip_address, Some(([127, 0, 0, 1], 4160).into()));
        assert_eq!(alone.mesh_address, ([127, 0, 0, 1], 4161).into());
        for flags in [
            ["--gossip-address=0.0.0.0:4160", "--cluster-name=a"],
            ["--gossip-address=:4160", "--cluster-name=a"],
            ["--gossip-address=127.0.0.1:1", "--mesh-address=0.0.0.0:2"],
            ["--join=10.0.0.1", "--cluster-name=a"],
        ] {
            refusal(
                &flags,
                "`bruit key generate > secret` and give every node that file with --cluster-secret-file",
            );
        }
        let joined = mesh(&["--join=localhost", "--join=127.0.0.1:5"], &[]).join;
        let joined: Vec<String> = joined.iter().map(Endpoint::to_string).collect();
        assert_eq!(joined, ["localhost:4160", "127.0.0.1:5"]);
    }

    #[test]
    fn a_secret_opens_the_node_to_other_machines() {
        let (_kept, flag) = secret_file();
        for settled in [mesh(&[&flag], &[]), mesh(&[], &[("BRUIT_CLUSTER_SECRET", SECRET)])] {
            assert_eq!(settled.secret, Some(SECRET.parse().unwrap()));
            assert_eq!(settled.gossip_address, Some(([0, 0, 0, 0], 4160).into()));
            assert_eq!(settled.mesh_address, ([0, 0, 0, 0], 4161).into());
        }
        let home = mesh(&[&flag, "--gossip-address=127.0.0.1:4160"], &[]);
        assert_eq!(home.mesh_address, ([127, 0, 0, 1], 4161).into());
        assert_eq!(mesh(&["--cluster-secret-file="], &[("BRUIT_CLUSTER_SECRET", "")]).secret, None);
    }

    #[test]
    fn a_secret_is_never_repeated() {
        let settings = resolve(&[], &[("BRUIT_CLUSTER_SECRET", SECRET)]).unwrap();
        let row = settings.rows.iter().find(|row| row.name == "cluster-secret").unwrap();
        assert_eq!((row.value.as_str(), &row.origin), ("(hidden)", &Origin::Environment));
        assert!(!format!("{settings:?}").contains(&SECRET[..8]));
        let typo = SECRET.to_uppercase();
        let error = resolve(&[], &[("BRUIT_CLUSTER_SECRET", &typo)]).unwrap_err();
        assert!(
            error.starts_with("BRUIT_CLUSTER_SECRET: this is not a secret") && !error.contains(&typo),
            "{error}"
        );
    }

    #[test]
    fn the_secret_of_the_first_place_holds_and_one_place_gives_one() {
        let (kept, flag) = secret_file();
        let other = SECRET.replace("00", "77");
        let from_flag = mesh(&[&flag], &[("BRUIT_CLUSTER_SECRET", &other)]);
        assert_eq!(from_flag.secret, Some(SECRET.parse().unwrap()));
        let path = kept.path().to_str().unwrap();
        let environment = [("BRUIT_CLUSTER_SECRET", SECRET), ("BRUIT_CLUSTER_SECRET_FILE", path)];
        let error = resolve(&[], &environment).unwrap_err();
        assert_eq!(
            error,
            "BRUIT_CLUSTER_SECRET_FILE and BRUIT_CLUSTER_SECRET both give the cluster's secret: leave one out"
        );
    }

    #[test]
    fn a_secret_file_that_cannot_be_one_is_named() {
        refusal(&["--cluster-secret-file=/no/such"], "--cluster-secret-file: cannot read /no/such: ");
        let file = tempfile::NamedTempFile::new().unwrap();
        let flag = format!("--cluster-secret-file={}", file.path().display());
        for (content, because) in [
            ("".to_owned(), "contains no secret: a cluster secret is 64"),
            ("x".repeat(2000), "is it another file?"),
        ] {
            fs::write(file.path(), content).unwrap();
            refusal(&[&flag], because);
        }
    }

    #[test]
    fn a_port_for_clients_and_a_secret_that_everyone_can_read_are_doubted() {
        let (_kept, flag) = secret_file();
        let warnings = |flags: &[&str]| resolve(flags, &[]).unwrap().warnings;
        assert_eq!(warnings(&[&flag, "--join=a", "--join=10.0.0.1:5150"]), Vec::<String>::new());
        let doubts = warnings(&[&flag, "--join=10.0.0.1:4150"]);
        assert!(doubts.len() == 1 && doubts[0].ends_with("write --join 10.0.0.1"), "{doubts:?}");
        assert!(is_open("/etc/passwd") && !is_open("/no/such"));
    }

    #[test]
    fn the_quic_port_follows_the_gossip_port() {
        let quic = |flags: &[&str]| mesh(flags, &[]).mesh_address.to_string();
        assert_eq!(quic(&["--gossip-address=127.0.0.2:5160"]), "127.0.0.2:5161");
        assert_eq!(quic(&["--gossip-address=127.0.0.1:0"]), "127.0.0.1:0");
        assert_eq!(quic(&["--gossip-address=127.0.0.1:0", "--mesh-address=127.0.0.1:7"]), "127.0.0.1:7");
        refusal(&["--mesh-address=127.0.0.1:4160"], "both take UDP port 4160");
        refusal(&["--mesh-address=127.0.0.2:4161"], "the same IP address");
        assert_eq!(mesh(&["--gossip-address="], &[]).gossip_address, None);
        refusal(&["--gossip-address=", "--join=localhost"], "--join needs a --gossip-address");
    }

    #[test]
    fn certificates_come_as_three_files_or_not_at_all() {
        let all = ["--mesh-ca-file=a", "--mesh-cert-file=b", "--mesh-key-file=c"];
        let pki = Pki { ca: "a".into(), cert: "b".into(), key: "c".into() };
        assert_eq!(mesh(&all, &[]).pki, Some(pki));
        assert_eq!(mesh(&["--mesh-ca-file="], &[]).pki, None);
        refusal(&all[..2], "--mesh-key-file is missing: --mesh-ca-file, --mesh-cert-file");
    }

    #[test]
    fn a_cluster_has_a_plain_name() {
        for name in ["", "a b", "ä", &"x".repeat(65)] {
            refusal(&[&format!("--cluster-name={name}")], "1 to 64 letters");
        }
        assert_eq!(mesh(&["--cluster-name=orders.eu-1"], &[]).cluster_name, "orders.eu-1");
    }
}
