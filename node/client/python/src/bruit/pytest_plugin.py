"""The fixture `bruit_node`. pytest finds it through the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import Node


@pytest.fixture
def bruit_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """A real, empty node for this test. Clients and child processes find it in the environment."""
    with Node() as node:
        monkeypatch.delenv("BRUIT_TOKEN", raising=False)
        for name, value in node.environment.items():
            monkeypatch.setenv(name, value)
        yield node
