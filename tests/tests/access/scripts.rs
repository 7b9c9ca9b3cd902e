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
