"""What the tests, the benchmarks and the demonstration share: start processes and nodes, wait, and ask.

Each folder whose scripts import this package has a symbolic link to it, so nothing has to be installed.
"""

from .cases import Case, main_in_namespaces
from .clients import Connection, request
from .environment import BRUIT, ENV, LIBRARIES, ROOT, TARGET
from .machine import telling_withheld_cpu
from .nodes import Mesh, Node, bench
from .processes import Process, child, cpu_time, die_with_parent, free_ports, reserved_port, sh
from .sizes import TINY, left_out, peer, scaled
from .waiting import TIMEOUT, WORK_TIMEOUT, Failed, quantiles, until

__all__ = [
    "BRUIT", "ENV", "LIBRARIES", "ROOT", "TARGET", "TIMEOUT", "TINY", "WORK_TIMEOUT",
    "Case", "Connection", "Failed", "Mesh", "Node", "Process",
    "bench", "child", "cpu_time", "die_with_parent", "free_ports", "left_out", "main_in_namespaces", "peer", "quantiles", "request",
    "reserved_port", "scaled", "sh", "telling_withheld_cpu", "until",
]
