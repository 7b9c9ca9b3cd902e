"""The recording in README shows what its script does today, and the script records no failure."""

import re
import sys
import unittest
from xml.etree import ElementTree

from harness import BRUIT, ROOT, Case, left_out
from harness.network import isolate

RECORD = (sys.executable, "-B", ROOT / "tests/mesh/record")


def lines(path):
    """Those of a recording, without their times and the rows of nodes, whose ids are random."""
    shown = (text[0].tail or "" for text in ElementTree.parse(path).findall("{*}text"))
    return [line.split() for line in shown if not re.match("[0-9a-f]{16}", line)]


class Recording(Case):
    def test_a_new_run_shows_the_same(self):
        self.call(*RECORD, "new.svg", BRUIT_BIN=BRUIT)
        new = iter(lines(self.dir / "new.svg"))
        # On a busy machine, commands may print notes in between.
        self.assertEqual([line for line in lines(ROOT / "tests/mesh/host-dies.svg") if line not in new], [])

    def test_a_missing_message_is_not_recorded(self):
        lossy = self.dir / "lossy"
        lossy.write_text(f'#!/bin/sh\n[ "$1" = tail ] && exec seq 9999\nexec "{BRUIT}" "$@"\n')
        lossy.chmod(0o755)
        self.assertIn("cmp: EOF", self.call(*RECORD, "new.svg", BRUIT_BIN=lossy, code=1))
        self.assertFalse((self.dir / "new.svg").exists())


if isolate():
    unittest.main()
left_out("the recording, for lack of tun devices")
