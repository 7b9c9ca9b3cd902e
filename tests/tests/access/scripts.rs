//! Runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn certificates_as_openssl_makes_them() {
    python(&["access/certificates.py"], &[Need::Program("openssl")]);
}

#[test]
fn clients_send_a_token_only_where_it_is_safe() {
    python(&["access/token_routes.py"], &[Need::Program("openssl")]);
}

const ADDRESSES: [Need; 2] = [Need::Namespaces, Need::Program("openssl")];

#[test]
fn who_gets_in_at_a_node_without_tokens() {
    python(&["access/gate.py", "WithoutTokens"], &ADDRESSES);
}

#[test]
fn who_gets_in_at_a_node_with_tokens() {
    python(&["access/gate.py", "WithTokens"], &ADDRESSES);
}

#[test]
fn who_gets_in_under_the_other_names_of_the_binary() {
    python(&["access/gate.py", "OtherServers"], &ADDRESSES);
}

#[test]
fn lookups_name_the_nodes_that_serve_the_asker() {
    python(&["access/lookups.py"], &[Need::Namespaces, Need::Program("curl")]);
}
