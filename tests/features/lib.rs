//! A crate without code, whose manifest asks for every feature that only some of the workspace's crates need.
//!
//! Cargo gives a dependency the features that the selected packages ask for. So `cargo test -p bruit-broker` would get another
//! tokio than `cargo test`, and compile everything above it again. Every crate but the macros has this one among its
//! dev-dependencies to prevent that. `cargo install` and users of the libraries ignore those, and get only the features that they need.
//!
//! The test `every_crate_is_tested_with_the_same_features` says what to add here.
