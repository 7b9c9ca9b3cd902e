"""Publishes to one node for as long as it runs, and prints each body once its OK has come.

Arguments: address, topic, name, messages a second. Bodies are NAME-0, NAME-1, and so on. A node that is gone is tried
again; what was not acknowledged is not published again under the same body.
"""

import itertools
import sys
import time

from harness import Connection

address, topic, name, rate = sys.argv[1:5]
connection = None
for number in itertools.count():
    body = f"{name}-{number}"
    try:
        connection = connection or Connection(address, timeout=5)
        connection.publish(topic, body.encode())
        print(body, flush=True)
    except OSError:
        connection = None
    time.sleep(1 / float(rate))
