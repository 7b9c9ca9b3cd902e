/// <reference types="node" preserve="true" />
// `bruit/testing`: a real node for a test, with any test runner.

import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

import { sleep } from '../builtins.js'
import { Client } from '../client.js'
import type { Query } from '../connection.js'
import { type Duration, milliseconds } from '../duration.js'
import { BruitError } from '../errors.js'
import { Message, type RawMessage } from '../message.js'
import { parseName, parseQueue } from '../queue.js'
import type { Worker } from '../worker.js'
import { Api, TIMEOUT } from './api.js'
import { Drain } from './drain.js'
import { announce } from './environment.js'
import { type NodeProcess, startProcess } from './process.js'
import { checkName } from './spelling.js'

export interface DrainOptions {
  /** Then deliver each finished message again, as if its ack was lost, and fail unless it is finished again or rejected. */
  twice?: boolean
  /** When to give up. 60 s by default. */
  timeout?: Duration
}

/** `error` is the reason of a `Reject`, or the last error with its causes and stack, cut to 500 bytes. */
export type DeadLetter<T = unknown> = Message<T> & { error: string }

/** A node with a temporary data directory. While it runs, `BRUIT_NODE` names it. */
export class TestNode {
  /** `HOST:PORT` for HTTP. */
  readonly address: string
  readonly client: Client
  private readonly restoreEnvironment: () => void
  private readonly promotions: Query[] = []
  private readonly api: Api

  private constructor(
    private process: NodeProcess,
    private readonly data: string,
    private readonly flags: readonly string[],
  ) {
    this.address = process.http
    this.client = new Client({ nodes: this.address, token: '', discover: false, timeout: TIMEOUT })
    this.api = new Api(this.client.connection)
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

  /** Runs one worker or several at this node until all their queues are empty. Retries come at once; scheduled messages wait for `promote`. */
  async drain<T>(worker: Worker<T> | readonly Worker[], { twice = false, timeout = '60s' }: DrainOptions = {}): Promise<void> {
    await new Drain(this.api, [worker].flat(), milliseconds('timeout', timeout)).run(this.promotions, twice)
  }

  /** Makes scheduled messages and waiting retries due now: of `TOPIC`, of `TOPIC/CHANNEL`, or all. `retrying` takes only retries. */
  async promote(name?: string, { retrying = false }: { retrying?: boolean } = {}): Promise<void> {
    const topics = await this.api.topicNames()
    for (const each of name ? [name] : topics) {
      const { topic, channel } = parseName(each)
      checkName(topic, topics)
      if (!topics.includes(topic)) continue
      const channels = await this.api.channels(topic)
      if (channel) checkName(each, channels.map((it) => `${topic}/${it}`))

      // A channel that `drain` creates later needs this promotion too, but not of later messages.
      const to = retrying ? undefined : await this.timeAfterLast(topic)
      if (to) this.promotions.push({ topic, channel, to })
      const exists = channels.some((it) => it === (channel ?? it))
      if (exists) await this.api.post('/messages/promote', { topic, channel, retrying: retrying || undefined })
    }
  }

  /** The dead letters of `TOPIC/CHANNEL`, up to 1,000. */
  async dead<T = unknown>(queue: string): Promise<DeadLetter<T>[]> {
    const { topic, channel } = parseQueue(queue)
    const channels = await this.api.channels(topic)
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
    this.api.isStopped = true
    this.restoreEnvironment()
    await this.process.kill()
    await rm(this.data, { recursive: true, force: true })
  }

  /** A time between the topic's last message and its next. It comes from the node, since a test may have set the date. */
  private async timeAfterLast(topic: string): Promise<number | undefined> {
    const { messages } = await this.api.get<{ messages: RawMessage[] }>('/mesh/messages', { topic, last: 1 })
    // Times are whole milliseconds, hence the gap on either side.
    await sleep(4)
    return messages[0] && Math.floor(messages[0].timestamp / 1e6) + 2
  }

  private async messages(query: Query): Promise<(RawMessage & { error?: string })[]> {
    return (await this.api.get<{ messages: RawMessage[] }>('/messages', { ...query, n: 1000 })).messages
  }
}
