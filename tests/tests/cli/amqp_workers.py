"""`bruit dev --chaos` tells right workers over AMQP from wrong ones. The runs of a test mostly wait, so they go side by side."""

import unittest
from concurrent.futures import ThreadPoolExecutor

from twins import TWINS, Outcome, play

# A run ends once its channels are empty, so a long `settle` costs nothing.
JOBS = 'settle = "5m"\nfaults = "jobs"'
LOST_ACKS = 'length = "4s"\nsettle = "5m"\nfaults = ["1s disconnect consumers", "2s disconnect producers", "3s disconnect consumers"]'
KILLS = 'length = "6s"\nsettle = "5m"\nfaults = ["2s kill program", "4s kill program"]'


def side_by_side(*runs: tuple[str, str, str]) -> list[Outcome]:
    """Each run is a bug, which of its twins, and the faults."""
    with ThreadPoolExecutor(len(runs)) as pool:
        return list(pool.map(lambda run: play(TWINS[f"{run[0]}-amqp"], run[1], 1, run[2]), runs))


class Workers(unittest.TestCase):
    def test_a_worker_has_to_remember_to_ack_late_and_to_reconnect(self) -> None:
        right, forgets, acks_first, auto_ack, stays_away = side_by_side(
            ("forgets", "right", LOST_ACKS),
            ("forgets", "wrong", LOST_ACKS),
            ("acks-first", "wrong", KILLS),
            ("auto-ack", "wrong", KILLS),
            ("stays-away", "wrong", 'length = "5s"\nsettle = "2s"\nfaults = ["2s kill n1 for 1s"]'),
        )
        self.assertTrue(right.passed, right.output)
        self.assertRegex(right.output, "\ntested: .*duplicate publish.*redelivery")
        for wrong in forgets, acks_first, auto_ack, stays_away:
            self.assertTrue(wrong.harmed, wrong.output)
            self.assertNotIn("acknowledged and lost", wrong.output)
        self.assertRegex(forgets.output, "orders/amqp: .* worked on twice")
        self.assertIn("orders/amqp: its consumer has not come back", stays_away.output)

    def test_jobs_aims_its_faults(self) -> None:
        right, short_memory = side_by_side(("dual-write", "right", JOBS), ("short-memory", "wrong", JOBS))
        self.assertTrue(right.passed, right.output)
        for situation in ["duplicate publish", "interrupted job", "repeat after restart", "redelivery", "late repeat", "expired lease"]:
            self.assertRegex(right.output, f"\ntested: .*{situation}")
        self.assertTrue(short_memory.harmed, short_memory.output)


if __name__ == "__main__":
    unittest.main()
