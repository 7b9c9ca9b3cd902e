// A program for Amazon SQS that knows nothing of bruit. The SDK checks the MD5 of every body.
const { SQS, QueueDoesNotExist } = require('@aws-sdk/client-sqs');
const assert = require('node:assert');

async function main() {
  const sqs = new SQS({});
  await assert.rejects(sqs.getQueueUrl({ QueueName: 'jobs.fifo' }), QueueDoesNotExist);
  const { QueueUrl } = await sqs.createQueue({ QueueName: 'jobs.fifo', Attributes: { FifoQueue: 'true' } });

  const MessageAttributes = { photo: { DataType: 'Binary', BinaryValue: Uint8Array.of(0, 255) } };
  const job = (Id) => ({ Id, MessageBody: `job ${Id} ä🙂`, MessageGroupId: 'g', MessageDeduplicationId: Id, MessageAttributes });
  await sqs.sendMessageBatch({ QueueUrl, Entries: ['a', 'b', 'c'].map(job) });

  const wanted = { MaxNumberOfMessages: 10, WaitTimeSeconds: 20, MessageAttributeNames: ['All'], MessageSystemAttributeNames: ['All'] };
  const { Messages } = await sqs.receiveMessage({ QueueUrl, ...wanted });
  assert.deepStrictEqual([...Messages[0].MessageAttributes.photo.BinaryValue], [0, 255]);
  const Entries = Messages.map(({ ReceiptHandle, Attributes }) => ({ Id: Attributes.MessageDeduplicationId, ReceiptHandle }));
  const { Successful } = await sqs.deleteMessageBatch({ QueueUrl, Entries });
  console.log(`deleted ${Successful.map(({ Id }) => Id).join(' ')}`);
}

main();
