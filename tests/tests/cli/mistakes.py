"""Every kind of file reports a mistake in the same way: with its name and line, and in plain words."""

import unittest

from harness import BRUIT, TIMEOUT, Case

SETTINGS = ["config", "check", "--config"]
TOKENS = ["config", "check", "--auth-tokens-file"]
PLAN = ["simulate"]
IMPORT = ["import", "--dry-run"]
NSQADMIN = ["nsqadmin", "--config"]


class Mistakes(Case):
    def refusal(self, command: list[str], content: str) -> str:
        (self.dir / "file").write_text(content, encoding="utf-8")
        process = self.start(BRUIT, *command, "file")
        self.assertNotEqual(process.wait(TIMEOUT), 0, process.log())
        return process.log()

    def test_a_lookalike_is_named_outside_strings(self) -> None:
        for command in SETTINGS, TOKENS, PLAN, IMPORT, NSQADMIN:
            with self.subTest(command):
                refusal = self.refusal(command, '\na = ["“b”",\u00a0"c"]')
                self.assertIn("file:2: this is not TOML: '\\u{a0}' should be a space", refusal)
                self.assertNotIn("should be", self.refusal(command, 'a "“b”\u00a0"'))
        self.assertIn("file:2: this is not JSON: '“' should be a straight", self.refusal(TOKENS, "{\n“tokens”: []}"))

    def test_a_lookalike_in_a_string_is_kept(self) -> None:
        (self.dir / "file").write_text('[[tokens]]\ntoken = "a"\nidentity = "“b”\u00a0"', encoding="utf-8")
        self.call(BRUIT, *TOKENS, "file")

    def test_a_value_of_the_wrong_type_is_refused_in_the_words_of_the_file(self) -> None:
        for command, content, says in [
            (IMPORT, "[policies.t]\nunused = false", "file:2: the value of a policy is a string or a whole number"),
            (IMPORT, "[topics]\nt = 1", "file:2: invalid type: integer `1`, expected a table"),
            (IMPORT, 'topics.t.channels = "c"', 'file:1: invalid type: string "c", expected a list'),
            (TOKENS, '[tokens]\ntoken = "a"', "file:1: invalid type: table, expected a list"),
            (NSQADMIN, 'admin_users = "a"', 'file:1: invalid type: string "a", expected a list'),
            (PLAN, 'nodes = "two"', "file:1: nodes: write a whole number"),
            (PLAN, 'topics = "orders"', 'file:1: write a table, such as { KEY = VALUE }, in place of "orders"'),
        ]:
            with self.subTest(content):
                self.assertIn(says, self.refusal(command, content))
        self.assertNotIn("file:2", self.refusal(PLAN, 'length = "soon"\nnodes = "2"'))


unittest.main()
