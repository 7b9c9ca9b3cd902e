"""The manual's recipe for live updates, in a real browser."""

import re

from harness import BRUIT, LIBRARIES, ROOT, Case, main_in_namespaces, request

SECTION = (ROOT / "node/manual/recipes.md").read_text().split("## Live updates")[1]
*SETUP, SERVE = re.search(r"```sh\n(.*?)```", SECTION, re.S)[1].splitlines()


class Live(Case):
    def serve(self):
        python, path = SERVE.split()
        server = self.start(python, ROOT / path)
        return server, server.says(r"open (\S+)\n")[1]

    def test_a_browser_resumes_without_a_gap_or_a_repeat(self):
        node = self.node("--http-address=127.0.0.1:4151").serving()
        for line in SETUP:
            self.call(BRUIT, *line.split()[1:])
        server, url = self.serve()
        browser = self.start("node", ROOT / "tests/ui/live.mjs", url, UI_MODULES=LIBRARIES / "ui")
        self.addCleanup(browser.stop)
        browser.says("(?m)^live$")
        node.post("/pub?topic=updates", "<b>one")
        browser.says(r"live\|<b>one\n")

        server.crash()
        node.post("/mpub?topic=updates", "two\nthree")
        browser.says("reconnecting")
        self.serve()
        node.post("/pub?topic=updates", "four")
        self.assertEqual(browser.says(".*four.*\n")[0], "live|<b>one|two|three|four\n")

        _, events = request("127.0.0.1:8000", "/events", headers={"Last-Event-ID": "p1.cut"})
        self.assertIn("event: gap\nid: \n", events)


if __name__ == "__main__":
    main_in_namespaces()
