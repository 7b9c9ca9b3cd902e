// The patterns that RabbitMQ's tutorials teach, in amqplib. Receivers use the first URL, and senders the second.
const { once } = require('node:events')
const amqp = require('amqplib')

const urls = process.argv.slice(2)
const QUORUM = { durable: true, arguments: { 'x-queue-type': 'quorum' } }

async function receive(channel, queue, count) {
  const texts = []
  const { promise, resolve } = Promise.withResolvers()
  await channel.consume(queue, (message) => {
    channel.ack(message)
    if (texts.push(message.content.toString()) === count) resolve(channel.cancel(message.fields.consumerTag))
  })
  await promise
  return texts.join(' ')
}

async function hello(receiver, sender) {
  for (const channel of [receiver, sender]) await channel.assertQueue('hello', QUORUM)
  sender.sendToQueue('hello', Buffer.from('world'))
  return receive(receiver, 'hello', 1)
}

async function work(receiver, sender) {
  await sender.assertQueue('jobs', QUORUM)
  for (const job of 'abc') sender.sendToQueue('jobs', Buffer.from(job), { persistent: true })
  const connection = await amqp.connect(urls[0])
  const quitter = await connection.createChannel()
  await quitter.prefetch(1)
  await new Promise((resolve) => quitter.consume('jobs', resolve))
  await receiver.prefetch(1)
  const others = await receive(receiver, 'jobs', 2)
  await connection.close()
  return `${others} ${await receive(receiver, 'jobs', 1)}`
}

// `bindings` has the keys of each subscriber, and how many messages it waits for.
async function subscribe(receiver, sender, kind, bindings, keys) {
  const exchange = `logs-${kind}`
  for (const channel of [receiver, sender]) await channel.assertExchange(exchange, kind, { durable: false })
  const received = []
  for (const [patterns, count] of bindings) {
    const { queue } = await receiver.assertQueue('', { exclusive: true })
    for (const pattern of patterns) await receiver.bindQueue(queue, exchange, pattern)
    received.push(receive(receiver, queue, count))
  }
  for (const key of keys) sender.publish(exchange, key, Buffer.from(key))
  return (await Promise.all(received)).join(', ')
}

async function rpc(server, caller) {
  await server.assertQueue('squares', QUORUM)
  await server.consume('squares', (request) => {
    const { replyTo, correlationId } = request.properties
    server.sendToQueue(replyTo, Buffer.from(String(Number(request.content) ** 2)), { correlationId })
    server.ack(request)
  })
  const { promise, resolve } = Promise.withResolvers()
  await caller.consume('amq.rabbitmq.reply-to', resolve, { noAck: true })
  caller.sendToQueue('squares', Buffer.from('12'), { replyTo: 'amq.rabbitmq.reply-to', correlationId: 'call-1' })
  const reply = await promise
  return `${reply.properties.correlationId} ${reply.content}`
}

async function confirms(receiver, sender) {
  await sender.assertQueue('confirmed', QUORUM)
  const returned = once(sender, 'return')
  for (let number = 0; number < 20; number++) sender.sendToQueue('confirmed', Buffer.from(String(number)), { mandatory: true })
  sender.sendToQueue('nowhere', Buffer.from('x'), { mandatory: true })
  await sender.waitForConfirms()
  return `${(await receive(receiver, 'confirmed', 20)).split(' ').length} stored, ${(await returned).length} returned`
}

async function show(name, pattern, ...rest) {
  const [here, there] = await Promise.all(urls.map((url) => amqp.connect(url)))
  const sender = await (pattern === confirms ? there.createConfirmChannel() : there.createChannel())
  console.log(`${name}: ${await pattern(await here.createChannel(), sender, ...rest)}`)
  await Promise.all([here.close(), there.close()])
}

async function main() {
  await show('hello', hello)
  await show('work', work)
  await show('fanout', subscribe, 'fanout', [[[''], 2], [[''], 2]], ['one', 'two'])
  await show('direct', subscribe, 'direct', [[['error'], 1], [['info', 'error'], 2]], ['debug', 'info', 'error'])
  await show('topic', subscribe, 'topic', [[['*.error'], 1], [['disk.#'], 2]], ['disk.sda.full', 'net.info', 'disk.error'])
  await show('rpc', rpc)
  await show('confirms', confirms)
}

main()
