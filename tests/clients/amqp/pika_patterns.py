"""The patterns that RabbitMQ's tutorials teach, in pika. Receivers use the first URL, and senders the second."""

import sys
import threading

import pika
from pika.exceptions import UnroutableError

QUORUM = {"durable": True, "arguments": {"x-queue-type": "quorum"}}


def connect(url):
    return pika.BlockingConnection(pika.URLParameters(url)).channel()


def receive(channel, queue, count):
    texts = []
    for method, _, body in channel.consume(queue):
        channel.basic_ack(method.delivery_tag)
        texts.append(body.decode())
        if len(texts) == count:
            channel.cancel()
            return " ".join(texts)


def hello(receiver, sender):
    for channel in (receiver, sender):
        channel.queue_declare("hello", **QUORUM)
    sender.basic_publish("", "hello", "world")
    return receive(receiver, "hello", 1)


def work(receiver, sender):
    sender.queue_declare("jobs", **QUORUM)
    for job in "abc":
        sender.basic_publish("", "jobs", job, pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent))
    quitter = connect(sys.argv[1])
    quitter.queue_declare("jobs", **QUORUM)
    quitter.basic_qos(prefetch_count=1)
    next(quitter.consume("jobs"))
    receiver.basic_qos(prefetch_count=1)
    others = receive(receiver, "jobs", 2)
    quitter.connection.close()
    return f"{others} {receive(receiver, 'jobs', 1)}"


def subscribe(receiver, sender, kind, bindings, keys):
    """`bindings` has the keys of each subscriber, and how many messages it waits for."""
    for channel in (receiver, sender):
        channel.exchange_declare(f"logs-{kind}", kind)
    queues = [receiver.queue_declare("", exclusive=True).method.queue for _ in bindings]
    for queue, (patterns, _) in zip(queues, bindings):
        for pattern in patterns:
            receiver.queue_bind(queue, f"logs-{kind}", pattern)
    for key in keys:
        sender.basic_publish(f"logs-{kind}", key, key)
    return ", ".join(receive(receiver, queue, count) for queue, (_, count) in zip(queues, bindings))


def rpc(server, caller):
    def serve():
        method, request, body = next(server.consume("squares"))
        server.basic_publish("", request.reply_to, str(int(body) ** 2), pika.BasicProperties(correlation_id=request.correlation_id))
        server.basic_ack(method.delivery_tag)

    server.queue_declare("squares", **QUORUM)
    serving = threading.Thread(target=serve)
    serving.start()
    replies = caller.queue_declare("", exclusive=True).method.queue
    caller.basic_publish("", "squares", "12", pika.BasicProperties(reply_to=replies, correlation_id="call-1"))
    _, reply, body = next(caller.consume(replies, auto_ack=True))
    serving.join()
    return f"{reply.correlation_id} {body.decode()}"


def confirms(receiver, sender):
    sender.confirm_delivery()
    sender.queue_declare("confirmed", **QUORUM)
    for number in range(20):
        sender.basic_publish("", "confirmed", str(number), mandatory=True)
    try:
        sender.basic_publish("", "nowhere", "x", mandatory=True)
    except UnroutableError as error:
        return f"{len(receive(receiver, 'confirmed', 20).split())} stored, {len(error.messages)} returned"


def show(name, pattern, *arguments):
    channels = [connect(url) for url in sys.argv[1:]]
    print(f"{name}: {pattern(*channels, *arguments)}", flush=True)
    for channel in channels:
        channel.connection.close()


show("hello", hello)
show("work", work)
show("fanout", subscribe, "fanout", [([""], 2), ([""], 2)], ["one", "two"])
show("direct", subscribe, "direct", [(["error"], 1), (["info", "error"], 2)], ["debug", "info", "error"])
show("topic", subscribe, "topic", [(["*.error"], 1), (["disk.#"], 2)], ["disk.sda.full", "net.info", "disk.error"])
show("rpc", rpc)
show("confirms", confirms)
