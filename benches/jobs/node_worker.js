// For benches/workers: `node_worker.js KIND ADDRESS CONCURRENCY COUNT` queues empty jobs, works, and prints its rate.
const [kind, address] = process.argv.slice(2)
const [concurrency, count] = process.argv.slice(4).map(Number)
const warmUp = Math.floor(count / 5)
let done = 0
let began, cpu

function job () {
  done += 1
  if (done === warmUp) {
    began = performance.now()
    cpu = process.cpuUsage()
  } else if (done === count) {
    const { user, system } = process.cpuUsage(cpu)
    console.log(`measured ${count - warmUp} ${(performance.now() - began) / 1e3} ${(user + system) / 1e6}`)
  }
}

async function fill (publish) {
  const values = Array.from({ length: count }, (_, number) => ({ number }))
  while (values.length > 0) await publish(values.splice(0, 1000))
}

async function withBruit () {
  const { Client, worker } = require('bruit')
  const client = new Client({ nodes: [address], timeout: '60s' })
  await client.declare('jobs/bench', {})
  await fill((values) => client.publishMany('jobs', values))
  await worker('jobs/bench', { client, concurrency }, async (message) => job(message.json())).run()
}

async function withBullMq () {
  const { Queue, Worker } = require('bullmq')
  const [host, port] = address.split(':')
  const connection = { host, port: Number(port) }
  const queue = new Queue('jobs', { connection, defaultJobOptions: { removeOnComplete: true } })
  await fill((values) => queue.addBulk(values.map((data) => ({ name: 'job', data }))))
  await new Worker('jobs', async ({ data }) => job(data), { connection, concurrency, autorun: false }).run()
}

if (kind === 'bullmq') withBullMq()
else withBruit()
