//! What only Linux has, and what other systems do instead.
//!
//! **Invariant:** outside this crate, nothing that users get depends on the operating system that it is built for.
//!
//! Syncs are not here, because `std` does them properly everywhere. On Apple's systems, where `fsync` leaves the data in
//! the drive's cache, both `sync_data` and `sync_all` are `F_FULLFSYNC`, for directories too, and fail where a file system
//! lacks it. So never sync through `rustix`.

mod files;
mod process;
#[cfg(target_os = "linux")]
mod procfs;
mod sockets;

pub use self::{files::WriteWatch, process::Usage, sockets::HeldPort};

/// Which system calls are used. It is a value so that tests on Linux run the portable calls too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Platform {
    /// Whatever Linux has.
    #[cfg(target_os = "linux")]
    Linux,
    /// Only what macOS has too.
    Portable,
}

impl Platform {
    /// Those that work on this system, the best first.
    pub const ALL: &[Self] = &[
        #[cfg(target_os = "linux")]
        Self::Linux,
        Self::Portable,
    ];

    /// The best one for this system.
    pub const NATIVE: Self = Self::ALL[0];
}

/// Wait for `condition`. A child that another test is starting keeps closed descriptors open for a moment.
#[cfg(test)]
pub(super) fn eventually(mut condition: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !condition() {
        assert!(began.elapsed().as_secs() < 60, "it never happened");
        std::thread::yield_now();
    }
}
