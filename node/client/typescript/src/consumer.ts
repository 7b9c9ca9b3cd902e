// One run of a worker, from its start to its stop: pulls as many messages as it has free slots, and runs the handler.

import { nextTurn, sleep } from './builtins.js'
import type { Connection } from './connection.js'
import { after } from './duration.js'
import { BruitError } from './errors.js'
import { BATCH_MAX, Leases } from './leases.js'
import { Message, type RawMessage } from './message.js'
import { type Queue, reported } from './queue.js'
import { traceJob } from './tracing.js'

/** A worker's options, checked and with their defaults. Times are in milliseconds. */
export interface Settings {
  queue: Queue
  policies: Record<string, string>
  concurrency: number
  lease: number
  timeout: number
  stopTimeout: number
  /** How long an idle pull waits. A stop lets it end, since hanging up would cost a message on its way an attempt. */
  longPoll: number
  handler: (message: Message) => unknown
  report: (error: unknown, message?: Message) => void
}

type Pulled = { messages: (RawMessage & { receipt: string })[]; defaults?: Record<string, string> }

interface Job {
  receipt: string
  message: Message
  timer?: NodeJS.Timeout
}

/** The node acts on a pull's acks first, but confirms them only in its response. So such a pull hardly waits. */
const SHORT_POLL = 50
/** Longer than a node holds an ack for an absent owner, since messages whose response nobody reads lose an attempt. */
const PULL_TIMEOUT = 11_000
const PULLS_MAX = 4
/** Of pulls that fail in a row, so about twice a minute. */
const REPORT_EVERY = 60
/** Fewer failures are an ordinary failover. */
const REPORT_AFTER = PULLS_MAX + 2

export class Consumer {
  /** Resolves once a node has accepted the worker. */
  readonly started: Promise<void>
  readonly stopped: Promise<void>
  private readonly leases: Leases
  private readonly stopping = new AbortController()
  private readonly jobs = new Set<Job>()
  /** Receipts of finished jobs, which leave in this turn of the event loop. */
  private readonly acks: string[] = []
  private pulls = 0
  /** Slots that are kept for the pulls in flight. */
  private reserved = 0
  /** Pulls that have failed in a row. */
  private failures = 0
  private stopTimer?: NodeJS.Timeout
  private wake = () => {}

  constructor(
    private readonly connection: Connection,
    private readonly settings: Settings,
  ) {
    this.leases = new Leases(connection, settings.queue, settings.lease, settings.report)
    this.started = this.start()
    this.stopped = this.started.catch(() => this.stop()).then(() => this.run())
  }

  stop(): void {
    if (this.isStopping) return
    this.stopping.abort()
    this.stopTimer = after(this.settings.stopTimeout, () => this.interrupt())
    this.wake()
  }

  get isBusy(): boolean {
    return this.jobs.size > 0
  }

  private get isStopping(): boolean {
    return this.stopping.signal.aborted
  }

  /** Unlike later pulls, the first one throws, so a program with a wrong address or token fails at its start. */
  private async start(): Promise<void> {
    const { queue, policies, lease } = this.settings
    const options = { signal: this.stopping.signal }
    try {
      const name = `${queue.topic}/${queue.channel}`
      if (Object.keys(policies).length > 0) reported(name, await this.connection.call('/declare', { ...policies, ...queue }, options))

      const headers = { 'bruit-defaults': 'true' }
      const pulled = await this.connection.call<Pulled>('/pull', { ...queue, wait: '1ms', lease: `${lease}ms` }, { ...options, headers })
      for (const [key, value] of Object.entries(pulled.defaults ?? {})) {
        if (key in policies) continue
        console.warn(`bruit: ${name}: the default ${key}='${value}' applies, although this worker does not name it. Declaring it as null removes it`)
      }
      this.accept(pulled)
    } catch (error) {
      if (!this.isStopping) throw error
    }
  }

  private async run(): Promise<void> {
    for (;;) {
      this.dispatch()
      if (this.isStopping && this.pulls === 0 && this.jobs.size === 0) break
      await new Promise<void>((resolve) => (this.wake = resolve))
      // Jobs that end in the same turn of the event loop share a request.
      await nextTurn()
    }
    clearTimeout(this.stopTimer)
    await this.leases.close()
  }

  /** A finished job frees a slot, so its ack usually rides on the pull that fills it again. No ack waits for a pull. */
  private dispatch(): void {
    if (this.failures > 0) this.leases.ack(this.acks.splice(0))
    while (!this.isStopping && this.pulls < (this.acks.length > 0 ? PULLS_MAX : 1)) {
      const count = Math.min(this.settings.concurrency - this.jobs.size - this.reserved, BATCH_MAX)
      if (count === 0) break
      void this.pull(count, this.acks.splice(0, BATCH_MAX))
    }
    this.leases.ack(this.acks.splice(0))
  }

  private async pull(count: number, acks: string[]): Promise<void> {
    const { queue, lease, longPoll } = this.settings
    const isLong = acks.length === 0
    const wait = isLong ? longPoll : Math.min(longPoll, SHORT_POLL)
    const query = { ...queue, n: count, wait: `${wait}ms`, lease: `${lease}ms`, ack: acks.join() || undefined }
    this.pulls++
    this.reserved += count
    try {
      const options = { once: true, timeout: PULL_TIMEOUT, nodeTimeout: PULL_TIMEOUT }
      const began = performance.now()
      const pulled = await this.connection.call<Pulled>('/pull', query, options)
      this.failures = 0
      this.accept(pulled)
      // A node that is stopping ends pulls at once.
      if (isLong && pulled.messages.length === 0 && performance.now() - began < wait / 10) await sleep(SHORT_POLL)
    } catch (error) {
      this.leases.ack(acks)
      if (!this.isStopping) await this.backOff(error)
    }
    this.pulls--
    this.reserved -= count
    this.wake()
  }

  /** Outages and refusals are waited out: a node may come back, and a token may be renewed. */
  private async backOff(error: unknown): Promise<void> {
    if (++this.failures % REPORT_EVERY === REPORT_AFTER) this.settings.report(error)
    await sleep(Math.min(10 * 2 ** this.failures, 500) * (0.5 + Math.random()))
  }

  private accept({ messages }: Pulled): void {
    const unseen = []
    for (const raw of messages) {
      // A handler may stop its worker.
      if (this.isStopping) unseen.push(raw.receipt)
      else void this.work({ receipt: raw.receipt, message: new Message(raw) })
    }
    this.leases.giveBack(unseen)
  }

  private async work(job: Job): Promise<void> {
    const { queue, handler, timeout } = this.settings
    this.jobs.add(job)
    this.leases.hold(job.receipt, job.message)
    if (timeout < Infinity) job.timer = after(timeout, () => this.timeOut(job))
    try {
      await traceJob(queue, job.message, () => handler(job.message))
      // Also if the lease is lost: a late ack counts unless another worker has the message.
      if (this.end(job)) this.acks.push(job.receipt)
    } catch (error) {
      this.fail(job, error)
    }
  }

  /** A promise cannot be killed. Its slot is freed all the same, or hanging handlers would stop the worker. */
  private timeOut(job: Job): void {
    const error = new BruitError(`the job exceeded its timeout of ${this.settings.timeout} ms`)
    this.fail(job, error)
    job.message.abort(error)
  }

  /** A deploy is not the message's fault, so this uses no attempt. */
  private interrupt(): void {
    const error = new BruitError('the worker stopped before the job was done, which uses no attempt: raise stopTimeout')
    this.leases.giveBack([...this.jobs].map(({ receipt }) => receipt))
    for (const job of this.jobs) {
      this.end(job)
      job.message.abort(error)
      this.settings.report(error, job.message)
    }
  }

  private fail(job: Job, error: unknown): void {
    if (!this.end(job)) return
    this.leases.fail(job.receipt, error)
    this.settings.report(error, job.message)
  }

  /** False if the job has timed out or was interrupted, and so has its answer. */
  private end(job: Job): boolean {
    if (!this.jobs.delete(job)) return false
    clearTimeout(job.timer)
    this.leases.release(job.receipt)
    this.wake()
    return true
  }
}
