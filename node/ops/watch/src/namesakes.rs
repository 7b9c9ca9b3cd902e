//! Tells apart the nodes that share a host name. Pure.

use std::net::IpAddr;

/// What may differ between such nodes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Whereabouts {
    pub(crate) id: String,
    pub(crate) address: Option<IpAddr>,
    /// Of HTTP, or 0.
    pub(crate) port: u16,
}

impl Whereabouts {
    /// The name of this node among `all` that have its `host`. Nodes on one machine differ by port, and hosts from one image by
    /// address.
    pub(crate) fn name(&self, host: &str, all: &[Self]) -> String {
        let Self { id, address, port } = self;
        let others = || all.iter().filter(|other| other.id != *id);
        match address {
            _ if others().next().is_none() => host.to_owned(),
            _ if *port != 0 && others().all(|other| other.port != *port) => format!("{host}:{port}"),
            Some(ip) if others().all(|other| other.address != *address) => format!("{host}@{ip}"),
            _ => format!("{host}@{id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namesake_gets_a_name_of_its_own() {
        let names = |all: &[(u8, u16)]| {
            let all = Vec::from_iter(all.iter().enumerate().map(|(id, (host, port))| Whereabouts {
                id: id.to_string(),
                address: Some([10, 0, 0, *host].into()),
                port: *port,
            }));
            Vec::from_iter(all.iter().map(|one| one.name("w", &all)))
        };
        assert_eq!(names(&[(1, 4151)]), ["w"]);
        assert_eq!(names(&[(1, 4151), (1, 4153)]), ["w:4151", "w:4153"]);
        assert_eq!(names(&[(1, 4151), (2, 4151)]), ["w@10.0.0.1", "w@10.0.0.2"]);
        assert_eq!(names(&[(1, 4151), (1, 4153), (2, 4151)]), ["w@0", "w:4153", "w@10.0.0.2"]);
    }
}
