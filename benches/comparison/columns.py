"""The servers that can be compared, with their settings."""

from __future__ import annotations

from typing import Any, NamedTuple

from .amqp import BruitOverAmqp
from .jetstream import JetStream
from .rabbitmq import RABBITMQCTL, RabbitMq
from .redis import Redis
from .servers import Bruit, Nsqd, Null


class Column(NamedTuple):
    title: str
    program: str
    # A subclass of `Server`, and what it takes after the program.
    server: Any
    arguments: tuple[object, ...] = ()


SYNCED = ("--save", "", "--appendonly", "yes", "--appendfsync", "always")
COLUMNS = {
    "bruit": Column("bruit, 1 node", "bruit", Bruit, (1, "--copies=1")),
    "bruit-os": Column("bruit, 1 node, not synced", "bruit", Bruit, (1, "--copies=1", "--durability=os")),
    "bruit-1-copy": Column("bruit, 1 copy", "bruit", Bruit, (3, "--copies=1")),
    "bruit-2-copies": Column("bruit, 2 copies", "bruit", Bruit, (3, "--copies=2")),
    "bruit-3-copies": Column("bruit, 3 copies", "bruit", Bruit, (3, "--copies=3")),
    "bruit-amqp": Column("bruit over AMQP, 1 node", "bruit", BruitOverAmqp, (1, "--copies=1")),
    "bruit-amqp-2-copies": Column("bruit over AMQP, 2 copies", "bruit", BruitOverAmqp, (3, "--copies=2")),
    "jetstream": Column("JetStream, default", "nats-server", JetStream, ({},)),
    "jetstream-synced": Column("JetStream, synced", "nats-server", JetStream, ({"sync_interval": "always"},)),
    "nsqd": Column("nsqd, default", "nsqd", Nsqd),
    "nsqd-memory": Column("nsqd, in memory", "nsqd", Nsqd, ("-mem-queue-size=2000000",)),
    "nsqd-synced": Column("nsqd, synced", "nsqd", Nsqd, ("-mem-queue-size=0", "-sync-every=1")),
    "redis": Column("Redis, synced", "redis-server", Redis, SYNCED),
    "redis-default": Column("Redis, default", "redis-server", Redis),
    "valkey": Column("Valkey, synced", "valkey-server", Redis, SYNCED),
    "valkey-default": Column("Valkey, default", "valkey-server", Redis),
    "rabbitmq": Column("RabbitMQ, 1 node", RABBITMQCTL, RabbitMq, (1, {"x-dead-letter-exchange": "dead"})),
    "rabbitmq-quorum": Column("RabbitMQ, quorum queue", RABBITMQCTL, RabbitMq, (3, {"x-queue-type": "quorum"})),
    "null": Column("a server that keeps nothing", "bruit", Null),
}
