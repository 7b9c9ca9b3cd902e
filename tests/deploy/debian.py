"""Packages and tarball on a fresh Debian that runs systemd, with the commands of the manual."""

import sys
import time

from harness import Process, child, sh
from release import MANUAL, SHIP, until


def host(script, check=True):
    return sh(script, ["nsenter", f"--target={init}", "--all", "env", "-i", "-C", "/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"], check)


def follow(page, heading, lines=None):
    """Run the first commands below a heading of the manual."""
    script = (MANUAL / f"{page}.md").read_text().split(f"## {heading}\n")[1].split("```sh\n")[1].split("```")[0]
    for line in script.splitlines()[:lines]:
        output = host(line)
        print(f"# {line}", *output.splitlines()[-2:], sep="\n")
    return output


def unit(name):
    return host(f"systemctl show bruit --value -p {name}")


def wait_for_status(start):
    until(start, lambda: unit("ActiveState") == "active" and unit("StatusText").startswith(start))


def assert_private_settings() -> None:
    assert host("stat -c '%U:%G %a' /etc/bruit/bruit.toml") == "root:bruit 640"
    assert host("runuser -u nobody -- bruit health") == "ok"


def install():
    began = time.monotonic()
    assert follow("installing", "Debian and Ubuntu") == "OK"
    print(f"from installing to the first OK: {time.monotonic() - began:.1f} s")
    wait_for_status("ready; 1 of 1")
    assert_private_settings()
    assert host("systemd-analyze verify --man=no bruit.service 2>&1; dpkg --verify bruit") == ""
    print(host("systemd-analyze security --threshold=20 bruit").splitlines()[-1])
    host("systemctl reload bruit; apt-get install -y ./bruit-nsq_*.deb")
    assert host("nsq_tail -topic greetings -channel c -n 1 -nsqd-tcp-address 127.0.0.1:4150") == "hello"


def upgrade_back_up_and_restore():
    host("seq 10000 | bruit pub backlog; echo '# edited' >> /etc/bruit/bruit.toml")
    # As the packages before 0.8.0 left it.
    host("chown root:root /etc/bruit/bruit.toml; chmod 644 /etc/bruit/bruit.toml")
    before = unit("MainPID")
    host("""dpkg-deb -R bruit_*_amd64.deb next; sed -i '/^Version/s/$/+1/' next/DEBIAN/control
            dpkg-deb -Znone -b next next.deb; apt-get install -y ./next.deb; grep edited /etc/bruit/bruit.toml""")
    assert unit("MainPID") not in (before, "0")
    assert_private_settings()
    host("chmod 644 /etc/bruit/bruit.toml; dpkg -i next.deb")
    assert host("stat -c %a /etc/bruit/bruit.toml; chmod 640 /etc/bruit/bruit.toml") == "644", "the administrator's choice stands"
    follow("backups", "Back up")
    follow("backups", "Restore")
    host("bruit tail backlog --channel c -n 10000 | sort -n | cmp - <(seq 10000)")
    print("10,000 messages survived an upgrade and a restore")


def late_network():
    host("bruit key generate > secret")
    follow("deploying", "systemd", lines=4)
    host("""echo 'gossip_address = "10.0.0.1:4160"' >> /etc/bruit/bruit.toml; systemctl restart bruit""")
    assert host("curl -sd sale '127.0.0.1:4151/pub?topic=offline'") == "OK"
    host("ip address add 10.0.0.1/32 dev lo; ip address add 10.0.0.2/32 dev lo")
    host("""systemd-run --unit=peer bruit --cluster-secret-file /root/secret --gossip-address 10.0.0.2:4160 \
            --tcp-address 10.0.0.2:5150 --http-address 10.0.0.2:5151 --data-path /root/peer""")
    wait_for_status("ready; 2 of 2")
    print(f"the network came after {unit('NRestarts')} restarts:", unit("StatusText"))


def other_hosts() -> None:
    def is_served(source: str) -> list[bool]:
        """Over NSQ and over HTTP. A call from one of the host's addresses to another counts as that of another host."""
        nsq = host(f"printf '  V2PUB t\\n\\0\\0\\0\\1x' | curl -sm 3 --interface {source} telnet://10.0.0.1:4150 | tr -cd A-Z_", check=False)
        return [nsq == "OK", host(f"curl -sd x --interface {source} '10.0.0.1:4151/pub?topic=t'", check=False) == "OK"]

    host("ip address add 10.0.0.9/32 dev lo; ip address add 10.0.1.9/32 dev lo")
    assert is_served("10.0.0.1") == [True, False] and is_served("10.0.0.9") == [False, False]
    follow("deploying", "Clients on other hosts")
    wait_for_status("ready; 2 of 2")
    assert is_served("10.0.0.9") == [True, True] and is_served("10.0.1.9") == [False, False]
    assert_private_settings()
    print("other hosts are served once their network is trusted")


def watchdog():
    host("""mkdir /run/systemd/system/bruit.service.d; cd $_; printf '[Service]\nWatchdogSec=10' > quick.conf
            systemctl daemon-reload; systemctl restart bruit""")
    before = unit("MainPID")
    host(f"kill -STOP {before}")
    until("a node that hangs is replaced", lambda: unit("MainPID") not in (before, "0"))
    wait_for_status("ready; 2 of 2")
    print("the watchdog replaced a node that hung")


def retire():
    host("bruit pub last words; systemctl kill -s USR2 bruit")
    until("it has stopped, and is not about to restart", lambda: unit("ActiveState") == "inactive")
    assert unit("ExecMainStatus") == "0"
    host("systemctl start bruit")
    wait_for_status("not ready: this node has retired")
    assert host("bruit tail last --channel c -n 1 --node 10.0.0.2:5151; systemctl stop peer") == "words"
    print("SIGUSR2 left it stopped; started by hand:", unit("StatusText"))


def sidecar() -> None:
    assert host("systemctl show bruit-sidecar --value -p ActiveState -p UnitFileState").split() == ["inactive", "disabled"]
    host("echo secret > token; echo '127.0.0.1 hub' >> /etc/hosts")
    follow("buffering", "systemd and Kubernetes")
    assert host("curl -sd sale '127.0.0.1:4151/pub?topic=offline'") == "OK"
    before = host("systemctl show bruit-sidecar -p MainPID")
    host("dpkg -i next.deb")
    assert host("systemctl show bruit-sidecar -p MainPID") != before and unit("ActiveState") == "inactive"
    assert '"messages":1,' in host("curl -s 127.0.0.1:4151/buffer")
    print("the sidecar took a publish without a mesh, and kept it through an upgrade")


def remove_and_purge():
    host("apt-get remove -y bruit; test -e /var/lib/bruit/node; test -e /etc/bruit/bruit.toml")
    assert unit("ActiveState") == "inactive"
    host("apt-get purge -y bruit; rm -r /var/lib/bruit.old")
    left = host("find /etc /usr /var/lib -name '*bruit*' -o -name 'nsq*'")
    assert left == "", left
    print("remove kept the data, and purge left nothing")


def tarball():
    host("userdel bruit")
    follow("installing", "Other distributions")
    assert host("curl -d hello 'http://127.0.0.1:4151/pub?topic=t'") == "OK"
    assert_private_settings()
    print("the tarball's node answers OK")


sh(f"cp -a {sys.argv[3]} root; cp {SHIP}/*.deb {SHIP}/*.tar.gz root/root")
machine = Process("systemd-nspawn -D root --boot --private-network --register=no --keep-unit --link-journal=no".split(), name="machine")
init = child(machine, "systemd")
until("it has booted", lambda: host("systemctl is-system-running", check=False) in ("running", "degraded"))
try:
    for step in [install, upgrade_back_up_and_restore, late_network, other_hosts, watchdog, retire, sidecar, remove_and_purge, tarball]:
        step()
except AssertionError:
    print(host("journalctl -u bruit -n 40"))
    raise
finally:
    machine.terminate()
    machine.wait()
