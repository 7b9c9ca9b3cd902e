//! Certificates from `openssl`: runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn certificates_as_openssl_makes_them() {
    python(&["access/certificates.py"], &[Need::Program("openssl")]);
}
