"""The programs of twins.py under plans in which no verdict depends on luck."""

import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from twins import TWINS, Twins, play

# A run ends once its channels are empty, so a long `settle` costs nothing.
CALM = 'length = "3s"\nsettle = "5m"\nfaults = []'
LOST_ACKS = 'length = "4s"\nsettle = "5m"\nfaults = ["1s disconnect billing", "2s disconnect billing", "3s disconnect billing"]'


class Checks(unittest.TestCase):
    def assert_told_apart(self, twins: Twins, faults: str) -> None:
        wrong, right = (play(twins, mode, 1, faults) for mode in ("wrong", "right"))
        self.assertTrue(wrong.harmed, wrong.output)
        self.assertTrue(right.passed, right.output)

    def assert_passes_until(self, twins: Twins, faults: str, damage: str) -> None:
        """For bugs that are races: the right twin passes its check, and fails it once a command has done the bug's harm."""
        outcome = play(twins, "right", 1, faults, f"{{check}} && echo intact && {damage} && {{check}}")
        self.assertRegex(outcome.output, r"(?m)^ +intact$")
        self.assertTrue(outcome.harmed, outcome.output)

    def test_a_lost_ack_repeats_a_follow_up_without_a_key(self) -> None:
        self.assert_told_apart(TWINS["no-key"], LOST_ACKS)

    def test_a_late_update_overwrites_a_newer_price(self) -> None:
        newest_first = [{"product": 1, "version": 1000 - n, "cents": n} for n in range(1000)]
        # One node delivers them in the order of the file.
        self.assert_told_apart(replace(TWINS["order"], bodies=newest_first), f"nodes = 1\n{CALM}")

    def test_an_order_without_a_parcel_is_found(self) -> None:
        self.assert_passes_until(TWINS["after-fin"], CALM, "rm -r parcels")

    def test_an_order_without_a_task_is_found(self) -> None:
        insert = "INSERT INTO shop_order (enqueued, paid) VALUES (0, 0)"
        damage = f"import sqlite3; sqlite3.connect('shop.db').executescript('{insert}')"
        # This site never stops publishing, so it could use up all of `settle`. Its check allows for waiting tasks.
        self.assert_passes_until(TWINS["dual-write"], 'length = "3s"\nsettle = "2s"\nfaults = []', f'python3 -c "{damage}"')


class Jobs(unittest.TestCase):
    """Each harm that only the whole of `jobs` does. These runs mostly wait, so they go side by side."""

    def test_a_deploy_a_late_repeat_a_partial_batch_and_a_refused_follow_up_do_their_harm(self) -> None:
        harms = {
            "sigterm-pull": "SIGTERM",
            "short-memory-nsq": "late repeat",
            "partial-batch": "partial batch",
            "swallows-nsq": "SIGTERM",
        }
        with ThreadPoolExecutor(len(harms)) as pool:
            for mode in "wrong", "right":
                runs = [pool.submit(play, TWINS[name], mode, 1, 'faults = "jobs"\nsettle = "5m"') for name in harms]
                for run, situation in zip(runs, harms.values()):
                    outcome = run.result()
                    self.assertTrue(outcome.harmed if mode == "wrong" else outcome.passed, outcome.output)
                    self.assertRegex(outcome.output, f"\ntested: .*{situation}")


if __name__ == "__main__":
    unittest.main()
