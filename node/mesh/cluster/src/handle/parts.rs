//! The parts of a [`MeshHandle`]. Each is a reference to it with the methods of one subject, which lie in that subject's modules.

use super::MeshHandle;

/// Who is in the mesh, and how this node joins and leaves it.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// Members that are away or gone, and what they have left.
#[derive(Debug, Clone, Copy)]
pub struct Departures<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// Streams to peers, and how far and how slow those are.
#[derive(Debug, Clone, Copy)]
pub struct Transport<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// The secrets and certificates of the mesh.
#[derive(Debug, Clone, Copy)]
pub struct ClusterKeys<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// Creates, pauses and removes topics and channels in the whole mesh.
#[derive(Debug, Clone, Copy)]
pub struct Names<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// What the catalogue keeps about homes, deliveries and the ends of logs.
#[derive(Debug, Clone, Copy)]
pub struct Notes<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// Changes the policies of the mesh, and follows late ones.
#[derive(Debug, Clone, Copy)]
pub struct MeshPolicies<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// Asks other nodes, and says who has not answered.
#[derive(Debug, Clone, Copy)]
pub struct Questions<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

/// What this node tells the others about itself.
#[derive(Debug, Clone, Copy)]
pub struct Status<'a> {
    pub(crate) mesh: &'a MeshHandle,
}

impl MeshHandle {
    pub const fn members(&self) -> Members<'_> {
        Members { mesh: self }
    }

    pub const fn departures(&self) -> Departures<'_> {
        Departures { mesh: self }
    }

    pub const fn transport(&self) -> Transport<'_> {
        Transport { mesh: self }
    }

    pub const fn keys(&self) -> ClusterKeys<'_> {
        ClusterKeys { mesh: self }
    }

    pub const fn names(&self) -> Names<'_> {
        Names { mesh: self }
    }

    pub const fn notes(&self) -> Notes<'_> {
        Notes { mesh: self }
    }

    pub const fn policies(&self) -> MeshPolicies<'_> {
        MeshPolicies { mesh: self }
    }

    pub const fn questions(&self) -> Questions<'_> {
        Questions { mesh: self }
    }

    pub const fn status(&self) -> Status<'_> {
        Status { mesh: self }
    }
}
