"""Push to web frameworks with their defaults, directly and behind nginx, through a deploy, an outage and a poison message."""

import json
import re

from harness import LIBRARIES, ROOT, Case, main_in_namespaces, request, until

WEB = LIBRARIES / "web"
APPLICATIONS = ROOT / "tests/clients"
MAX_ATTEMPTS = 2
# In a network of their own, these stay free while the application is down.
PORT, NGINX_PORT = 8080, 8081

NGINX = """
user root root;
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 127.0.0.1:%d; location / { proxy_pass http://127.0.0.1:%d; } }
}
"""


class Story:
    """What each framework goes through. A subclass has the `command` that serves at `PORT`."""

    def test_directly(self):
        self.live_through(PORT, outage="unreachable")

    def test_behind_nginx(self):
        (self.dir / "nginx.conf").write_text(NGINX % (NGINX_PORT, PORT))
        self.start("nginx", "-p", self.dir, "-c", "nginx.conf", "-e", "stderr")
        self.live_through(NGINX_PORT, outage="502")

    def live_through(self, port, outage):
        self.published, self.application = [], None
        (self.dir / "jobs").touch()
        self.bruit = self.node(f"--push=jobs/work=http://127.0.0.1:{port}/jobs", f"--policy=jobs/work: max-attempts={MAX_ATTEMPTS}")
        self.supervise()

        # The old version stops amid a stream of jobs, which must not keep it alive.
        self.until("jobs are done", lambda: len(self.runs()) > 20)
        self.application.terminate()
        until("the old version has stopped", lambda: self.top_up(20) or self.application.poll() is not None)
        self.work_off()

        self.application.stop()
        before = self.requests(outage)
        self.publish(4)
        until("each could have used up its attempts", lambda: self.requests(outage) >= before + 4 * MAX_ATTEMPTS)
        self.work_off()
        self.assertEqual(self.dead(), [])

        self.publish(5)
        self.bruit.post("/pub?topic=jobs", json.dumps({"name": "poison"}))
        self.until("the poison is a dead letter", self.dead)
        self.work_off()
        self.assertEqual(self.dead(), ["poison"])
        self.assertEqual({name for name, _ in self.runs()}, {*self.published, "poison"})
        self.assertEqual(max(int(attempts) for name, attempts in self.runs() if name == "poison"), MAX_ATTEMPTS)

    def supervise(self):
        """Start the application unless it runs."""
        if not self.application or self.application.poll() is not None:
            paths = {"PYTHONPATH": APPLICATIONS, "NODE_PATH": WEB / "node_modules"}
            self.application = self.start(*self.command(), PYTHONDONTWRITEBYTECODE="1", HOME=self.dir, **paths)
            # SIGKILL would leave gunicorn's worker behind.
            self.addCleanup(self.application.stop)

    def until(self, what, condition):
        """Wait while the application is kept running, and jobs keep coming."""
        until(what, lambda: self.supervise() or self.top_up(1) or condition())

    def work_off(self):
        done = {"depth": 0, "in_flight_count": 0, "deferred_count": 0}
        until("all is finished", lambda: self.supervise() or done.items() <= self.bruit.channel("jobs").items())

    def top_up(self, count):
        """Keep jobs waiting. Without a limit, the slower the host, the more it would have to work off."""
        if self.bruit.channel("jobs").get("depth", 0) < 100:
            self.publish(count)

    def publish(self, count):
        names = [f"job-{len(self.published) + number}" for number in range(count)]
        self.published += names
        self.bruit.post("/mpub?topic=jobs", "\n".join(json.dumps({"name": name}) for name in names))

    def runs(self):
        return [line.split() for line in (self.dir / "jobs").read_text().splitlines()]

    def dead(self):
        status, answer = request(self.bruit.http, "/messages?topic=jobs&channel=work.dead")
        return [json.loads(message["body"])["name"] for message in answer["messages"]] if status == 200 else []

    def requests(self, status):
        found = re.search(rf'bruit_push_requests_total.*status="{status}"}} (\d+)', self.bruit.get("/metrics"))
        return int(found[1]) if found else 0


class Express(Story, Case):
    def command(self):
        return ["node", APPLICATIONS / "express_app.js", str(PORT)]


class FastApi(Story, Case):
    def command(self):
        return [WEB / "bin/uvicorn", "fastapi_app:app", f"--port={PORT}"]


class Flask(Story, Case):
    def command(self):
        return [WEB / "bin/gunicorn", "flask_app:app", f"--bind=127.0.0.1:{PORT}"]


main_in_namespaces()
