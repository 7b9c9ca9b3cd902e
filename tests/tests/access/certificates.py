"""Certificates and keys as `openssl` makes them."""

import unittest

from harness import BRUIT, Case, request, until


class Certificates(Case):
    def make(self, name, more="-nodes -addext subjectAltName=IP:127.0.0.1", key="ec -pkeyopt ec_paramgen_curve:P-256"):
        self.sh(f"openssl req -x509 -newkey {key} -subj /CN=localhost -keyout {name}.key -out {name}.pem {more}")

    def serving(self, name, *flags):
        return self.node(f"--tls-cert={name}.pem", f"--tls-key={name}.key", "--https-address=127.0.0.1:0", *flags)

    def test_a_self_signed_server_is_accepted_if_trusted_and_under_its_own_name(self):
        self.make("node", key="rsa:2048")
        self.make("other")
        url = "https://" + self.serving("node").address("HTTPS")
        publish = [BRUIT, "pub", "--tls", "orders", "x", "--node"]
        self.call(*publish, url, "--tls-ca-file=node.pem")
        self.call(*publish, url, SSL_CERT_FILE="node.pem")
        self.assertIn("with --tls-ca-file", self.call(*publish, url, "--tls-ca-file=other.pem", code=1))
        misnamed = self.call(*publish, url.replace("127.0.0.1", "localhost"), "--tls-ca-file=node.pem", code=1)
        self.assertIn("not valid for name", misnamed)

    def test_the_common_name_counts_where_there_is_no_other(self):
        self.make("node", "-nodes")
        url = "https://" + self.serving("node").address("HTTPS")
        self.call(BRUIT, "members", "--tls-ca-file=node.pem", "--node", url.replace("127.0.0.1", "localhost"))
        self.call(BRUIT, "members", "--tls-ca-file=node.pem", "--node", url, code=1)

    def test_a_self_signed_client_is_accepted_if_trusted_and_meant_for_clients(self):
        for name in ("node", "client", "stranger"):
            self.make(name)
        self.make("server", "-nodes -addext extendedKeyUsage=serverAuth")
        self.sh("cat client.pem server.pem > trusted.pem")
        node = self.serving("node", "--tls-client-auth-policy=require-verify", "--tls-root-ca-file=trusted.pem")
        members = [BRUIT, "members", "--tls-ca-file=node.pem", "--node=https://" + node.address("HTTPS")]
        for name, code in (("client", 0), ("stranger", 1), ("server", 1)):
            self.call(*members, f"--tls-cert-file={name}.pem", f"--tls-key-file={name}.key", code=code)

    def test_nodes_may_share_one_self_signed_certificate(self):
        self.make("mesh")
        self.sh(f"umask 077; '{BRUIT}' key generate > secret")
        flags = ["--cluster-secret-file=secret", "--mesh-ca-file=mesh.pem"]
        flags += ["--mesh-cert-file=mesh.pem", "--mesh-key-file=mesh.key"]
        first = self.node(*flags)
        self.node(*flags, "--join", first.address("gossip"), data="second")
        until("it has two copies", lambda: request(first.address(), "/mesh/copies?nodes=here")[1]["have"] == 2)

    def test_a_key_that_cannot_be_used_is_refused_with_the_remedy(self):
        self.make("locked", "-passout pass:sesame")
        self.serving("locked").says("has a passphrase; remove it with `openssl pkey")
        self.make("large", key="ec -pkeyopt ec_paramgen_curve:P-521")
        self.serving("large", "--data-path=large").says("not supported: use RSA .* P-384")


unittest.main()
