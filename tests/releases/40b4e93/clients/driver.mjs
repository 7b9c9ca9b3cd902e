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

const jobs = []
let client
let worker

const say = (event) => console.log(JSON.stringify(event))

function hold(message) {
  return new Promise((resolve, reject) => {
    const job = jobs.push({ resolve, reject })
    const { id, headers, attempts, timestamp } = message
    message.signal.addEventListener('abort', () => say({ event: 'lost', job }))
    say({ event: 'job', job, id, body: message.text(), headers, attempts, timestamp_ms: timestamp.getTime() })
  })
}

const commands = {
  connect({ nodes, token_file, timeout_ms }) {
    client = new bruit.Client({ nodes, tokenFile: token_file ?? undefined, timeout: timeout_ms })
    return 'http'
  },
  publish: ({ topic, body, headers, delay_ms }) => client.publish(topic, body, { headers, delay: delay_ms ?? undefined }),
  async publish_many({ topic, bodies }) {
    await client.publishMany(topic, bodies)
  },
  async declare({ topic, channel, policies }) {
    await client.declare(`${topic}/${channel}`, policies)
  },
  work({ topic, channel, concurrency, lease_ms }) {
    worker = bruit.worker(`${topic}/${channel}`, { client, concurrency, lease: lease_ms, stopTimeout: Infinity }, hold)
    return worker.start()
  },
  finish({ job, how, text }) {
    const { resolve, reject } = jobs[job - 1]
    if (how === 'ack') resolve()
    else reject(how === 'reject' ? new bruit.Reject(text) : new Error(text))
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
