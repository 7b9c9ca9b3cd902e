// `bruit/testing`: a real node for a test, with any test runner.

import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

import { Client } from '../client.js'
import type { Query } from '../connection.js'
import { Consumer } from '../consumer.js'
import { type Duration, milliseconds } from '../duration.js'
import { BruitError, reason } from '../errors.js'
import { wishIn } from '../failure.js'
import { batches } from '../leases.js'
import { Message, type RawMessage } from '../message.js'
import { parseName, parseQueue, type Queue } from '../queue.js'
import { Retry } from '../retry.js'
import type { Worker } from '../worker.js'
import { announce } from './environment.js'
import { type NodeProcess, startProcess } from './process.js'

export interface DrainOptions {
  /** Then deliver each finished message again, as if its ack was lost. */
  twice?: boolean
  /** When to give up. 60 s by default. */
  timeout?: Duration
}

/** `error` is the reason of a `Reject`, or the last error with its causes and stack, cut to 500 bytes. */
export type DeadLetter<T = unknown> = Message<T> & { error: string }

type Channel = { channel: string; depth: number; in_flight: number }
type Topic = { topic: string; depth: number; channels: Channel[] }

/** Without `maxAttempts`, a handler that always fails would keep `drain` busy until the test times out. */
const ATTEMPTS_MAX = 25

/** A node with a temporary data directory. While it runs, `BRUIT_NODE` names it. */
export class TestNode {
  /** `HOST:PORT` for HTTP. */
  readonly address: string
  readonly client: Client
  private readonly restoreEnvironment: () => void
  private readonly promotions: Query[] = []
  private isStopped = false

  private constructor(
    private process: NodeProcess,
    private readonly data: string,
    private readonly flags: readonly string[],
  ) {
    this.address = process.http
    this.client = new Client({ nodes: this.address, token: '', discover: false, timeout: '60s' })
    this.restoreEnvironment = announce(process)
  }

  /** Starts a node, with more flags of `bruit serve` if you give any. */
  static async start(flags: readonly string[] = []): Promise<TestNode> {
    const data = await mkdtemp(join(tmpdir(), 'bruit-'))
    try {
      return new TestNode(await startProcess(data, flags), data, flags)
    } catch (error) {
      await rm(data, { recursive: true })
      throw error
    }
  }

  /** Runs a worker at this node until its queue is empty. Retries come at once; scheduled messages wait for `promote`. */
  async drain<T>(worker: Worker<T>, { twice = false, timeout = '60s' }: DrainOptions = {}): Promise<void> {
    const { queue, policies, handler, report } = worker.settings
    const deadline = performance.now() + milliseconds('timeout', timeout)
    const finished = new Set<string>()
    const failures = new Map<string, number>()
    let runs = 0
    let cause: unknown
    let isHopeless = false
    const consumer = new Consumer(this.client.connection, {
      ...worker.settings,
      stopTimeout: 0,
      longPoll: 20,
      schedule: undefined,
      // A suspect that was put off would look like a scheduled message, and stay.
      isolate: false,
      maxAbandoned: Infinity,
      async handler(message) {
        runs++
        try {
          await handler(message)
        } catch (error) {
          throw hurried(error)
        }
        if (!message.signal.aborted) finished.add(message.id)
      },
      report(error, message) {
        cause = error
        if (message) {
          const count = (failures.get(message.id) ?? 0) + 1
          failures.set(message.id, count)
          const uncounted = count - message.attempts
          isHopeless ||= uncounted >= ATTEMPTS_MAX || (!policies['max-attempts'] && message.attempts >= ATTEMPTS_MAX)
        }
        report(error, message)
      },
    })
    // A retry may begin or end its wait between these requests, so the queue has to be idle all along.
    const isEmpty = async () => {
      const before = runs
      const wasIdle = await this.isIdle(queue)
      for (const ids of batches([...failures.keys()])) await this.post('/messages/promote', { ...queue, id: ids.join() })
      return wasIdle && (await this.isIdle(queue)) && runs === before && !consumer.isBusy
    }
    const untilEmpty = async () => {
      while (!(await isEmpty())) {
        await sleep(5)
        if (isHopeless || this.isStopped || performance.now() > deadline) {
          const why = cause ? `the last error was: ${reason(cause)}. Fix that, or set maxAttempts` : 'does a job hang?'
          throw new BruitError(`${worker.queue} does not become empty; ${why}`, { cause })
        }
      }
    }

    try {
      await consumer.started
      for (const { topic, channel = queue.channel, to } of this.promotions) {
        if (topic === queue.topic && channel === queue.channel) await this.post('/messages/promote', { ...queue, to })
      }
      await untilEmpty()
      if (!twice) return
      for (const ids of batches([...finished])) {
        // A replay gives a promoted message its schedule back.
        for (const verb of ['give', 'promote']) await this.post(`/messages/${verb}`, { ...queue, id: ids.join() })
      }
      await untilEmpty()
    } finally {
      consumer.stop()
      await consumer.stopped
    }
  }

  /** Makes scheduled messages and waiting retries due now: of `TOPIC`, of `TOPIC/CHANNEL`, or all. `retrying` takes only retries. */
  async promote(name?: string, { retrying = false }: { retrying?: boolean } = {}): Promise<void> {
    // A channel that `drain` creates later needs this promotion too, but not of later messages. Times are whole milliseconds.
    const to = Date.now() + 2
    await sleep(4)
    for (const each of name ? [name] : (await this.topics()).map(({ topic }) => topic)) {
      const { topic, channel } = parseName(each)
      if (!retrying) this.promotions.push({ topic, channel, to })
      const exists = (await this.channels(topic)).some((it) => it === (channel ?? it))
      if (exists) await this.post('/messages/promote', { topic, channel, retrying: retrying || undefined })
    }
  }

  /** The dead letters of `TOPIC/CHANNEL`, up to 1,000. */
  async dead<T = unknown>(queue: string): Promise<DeadLetter<T>[]> {
    const { topic, channel } = parseQueue(queue)
    const channels = await this.channels(topic)
    // A misspelt name must not pass for a queue without dead letters.
    if (!channels.includes(channel)) throw new BruitError(`${queue} does not exist: declare it, or drain its worker first`)
    // A hash replaces the end of a long name.
    const start = channel.length < 60 ? `${channel}.dead` : `${channel.slice(0, 50)}-`
    const dead = channels.find((it) => it.startsWith(start) && it.endsWith('.dead'))
    const letters = dead ? await this.messages({ topic, channel: dead }) : []
    return letters.map((raw) => Object.assign(new Message<T>(raw), { error: raw.error ?? '' }))
  }

  /** Kills the node with SIGKILL, and starts it again with its data, at the same address. */
  async crash(): Promise<void> {
    await this.process.kill()
    this.process = await startProcess(this.data, this.flags, this.process)
  }

  /** Ends the node, deletes its data, and restores the environment. */
  async stop(): Promise<void> {
    this.isStopped = true
    this.restoreEnvironment()
    await this.process.kill()
    await rm(this.data, { recursive: true, force: true })
  }

  /** Whether no message is due or in flight. */
  private async isIdle(queue: Queue): Promise<boolean> {
    const [topic] = await this.topics(queue.topic)
    const row = topic?.channels.find(({ channel }) => channel === queue.channel)
    return topic?.depth === 0 && row?.depth === 0 && row.in_flight === 0
  }

  private async topics(topic?: string): Promise<Topic[]> {
    return (await this.get<{ topics: Topic[] }>('/mesh/queues', { topic })).topics
  }

  private async channels(topic: string): Promise<string[]> {
    return (await this.topics(topic)).flatMap(({ channels }) => channels.map(({ channel }) => channel))
  }

  private async messages(query: Query): Promise<(RawMessage & { error?: string })[]> {
    return (await this.get<{ messages: RawMessage[] }>('/messages', { ...query, n: 1000 })).messages
  }

  private post(endpoint: string, query: Query): Promise<unknown> {
    return this.client.connection.call(endpoint, query)
  }

  private get<T>(endpoint: string, query: Query): Promise<T> {
    return this.client.connection.call(endpoint, query, { method: 'GET' })
  }
}

/** A node cannot promote a retry that uses no attempt, so that gets no delay to begin with. */
function hurried(error: unknown): unknown {
  const wish = wishIn(error)
  return wish instanceof Retry && !wish.count ? new Retry({ after: 0, count: false, reason: wish.message, cause: wish.cause }) : error
}
