// The TypeScript client's driver: see README.md. NODE_PATH has to lead to the built package.

import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

// An import would ignore NODE_PATH.
const bruit = createRequire(import.meta.url)('bruit')

const KINDS = {
  unavailable: bruit.UnavailableError,
  denied: bruit.PermissionDeniedError,
  full: bruit.QueueFullError,
  invalid: bruit.InvalidRequestError,
}

const FAILURES = {
  fail: ({ text }) => new Error(text),
  reject: ({ text }) => new bruit.Reject(text),
  retry: ({ text, after_ms, count }) => new bruit.Retry({ reason: text ?? undefined, after: after_ms, count: count ?? true }),
  wrapped: ({ text }) => new Error('request failed', { cause: new Error(text) }),
}

const jobs = []
let options
let client
let worker

const say = (event) => console.log(JSON.stringify(event))

function described(message) {
  const { id, headers, attempts, timestamp } = message
  return { id, body: message.text(), headers, attempts, timestamp_ms: timestamp.getTime() }
}

function hold(message) {
  return new Promise((resolve, reject) => {
    const job = jobs.push({ resolve, reject })
    message.signal.addEventListener('abort', () => say({ event: 'lost', job }))
    say({ event: 'job', job, ...described(message) })
  })
}

const commands = {
  connect({ nodes, token_file, timeout_ms }) {
    options = { nodes, tokenFile: token_file ?? undefined, timeout: timeout_ms }
    client = new bruit.Client(options)
    return 'http'
  },
  publish({ topic, body, headers, delay_ms, key, fresh }) {
    const publisher = fresh ? new bruit.Client(options) : client
    return publisher.publish(topic, body, { headers, delay: delay_ms ?? undefined, key: key ?? undefined })
  },
  async publish_many({ topic, bodies }) {
    await client.publishMany(topic, bodies)
  },
  async declare({ topic, channel, policies }) {
    await client.declare(channel ? `${topic}/${channel}` : topic, policies)
  },
  work({ topic, channel, concurrency, lease_ms, timeout_ms, cron }) {
    const times = { lease: lease_ms, timeout: timeout_ms ?? undefined, stopTimeout: Infinity }
    const broadcast = channel ? {} : { broadcast: true, onReset: () => say({ event: 'reset' }) }
    worker = bruit.worker(channel ? `${topic}/${channel}` : topic, { client, concurrency, cron, ...times, ...broadcast }, hold)
    return worker.start()
  },
  finish({ job, how, ...details }) {
    const { resolve, reject } = jobs[job - 1]
    if (how === 'ack') resolve()
    else reject(FAILURES[how](details))
  },
  async read({ topic, start, follow, batch_size }) {
    for await (const batch of client.read(topic, start, { follow, batchSize: batch_size })) {
      say({ event: 'batch', ...batch, messages: batch.messages.map(described) })
    }
  },
  stop: () => worker.stop(),
}

async function obey(command) {
  try {
    say({ ref: command.ref, ok: (await commands[command.do](command)) ?? null })
  } catch (error) {
    const kind = Object.keys(KINDS).find((name) => error instanceof KINDS[name])
    say({ ref: command.ref, error: kind ?? 'other', text: error.message })
  }
}

for await (const line of createInterface(process.stdin)) obey(JSON.parse(line))
process.exit()
