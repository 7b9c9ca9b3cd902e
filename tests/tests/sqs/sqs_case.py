"""What the tests of the SQS API share. No SDK may ask any address but the node's."""

import json
import os

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from harness import ENV, Case, until

AWS = {
    "AWS_ACCESS_KEY_ID": "x",
    "AWS_SECRET_ACCESS_KEY": "x",
    "AWS_DEFAULT_REGION": "local",
    "AWS_REGION": "local",
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": "/dev/null",
    "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
}
for environment in (os.environ, ENV):
    for name in [name for name in environment if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del environment[name]
    environment.update(AWS)

FIFO = {"FifoQueue": "true"}
NO_QUEUE = "AWS.SimpleQueueService.NonExistentQueue"


def client(node, key="x", secret="x", attempts=1, **config):
    """An SDK that leaves all checks to the node, and repeats nothing unless told to."""
    config = Config(parameter_validation=False, retries={"total_max_attempts": attempts}, **config)
    return boto3.client("sqs", endpoint_url=f"http://{node.http}", aws_access_key_id=key, aws_secret_access_key=secret, config=config)


def redrive(target, count):
    return {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn(target), "maxReceiveCount": count})}


def arn(name):
    return f"arn:aws:sqs:local:000000000000:{name}"


def bodies(messages):
    return [message["Body"] for message in messages]


def counts_in(attributes):
    return [int(attributes[f"ApproximateNumberOfMessages{which}"]) for which in ("", "NotVisible", "Delayed")]


class Queue:
    """A queue as one client sees it. Any action of the SDK is a method that needs no QueueUrl."""

    def __init__(self, sqs, name="q", attributes=None):
        self.sqs = sqs
        self.url = f"/000000000000/{name}"
        if attributes is not None:
            self.url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]

    def __getattr__(self, action):
        return lambda **parameters: getattr(self.sqs, action)(QueueUrl=self.url, **parameters)

    def send(self, body, group=None, id=None, **parameters):
        if group:
            parameters |= {"MessageGroupId": group, "MessageDeduplicationId": id or body}
        return self.send_message(MessageBody=body, **parameters)

    def receive(self, wait=20, **parameters):
        usual = {"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"], "WaitTimeSeconds": wait}
        return self.receive_message(**usual | parameters).get("Messages", [])

    def delete(self, *messages):
        for message in messages:
            self.delete_message(ReceiptHandle=message["ReceiptHandle"])

    def hide(self, message, seconds):
        self.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)

    def take(self, count):
        """Receive and delete until this many have come."""
        taken = []

        def has_all():
            taken.extend(messages := self.receive(wait=1))
            self.delete(*messages)
            return len(taken) >= count

        until(f"{count} messages have come", has_all)
        return taken

    def attributes(self):
        return self.get_queue_attributes(AttributeNames=["All"])["Attributes"]

    def counts(self):
        return counts_in(self.attributes())


class SqsCase(Case):
    def mesh(self, count, *flags):
        nodes = [self.node(*flags, data="n0")]
        nodes += [self.node(*flags, f"--join={nodes[0].gossip}", data=f"n{number}") for number in range(1, count)]
        until("they see each other", lambda: all(node.alive() == count for node in nodes))
        return nodes

    def again(self, node):
        node = node.again()
        self.addCleanup(node.crash)
        return node.serving()

    def refused(self, code, action, *arguments, says="", **parameters):
        with self.assertRaises(ClientError) as caught:
            action(*arguments, **parameters)
        error = caught.exception.response["Error"]
        self.assertEqual(error["Code"], code, error)
        self.assertIn(says, error["Message"])
        return caught.exception
