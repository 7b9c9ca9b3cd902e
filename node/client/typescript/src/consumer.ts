// One run of a worker, from its start to its stop: pulls as many messages as it has free slots, and runs the handler.
// A broadcast worker pulls a batch, since nobody else wants the messages of its channel.

import { Abandoned } from './abandoned.js'
import { type Broadcast, OwnChannel, type Progress } from './broadcast.js'
import { asyncHooks, nextTurn, sleep } from './builtins.js'
import type { Connection, Query } from './connection.js'
import { Cron, RUN_HEADER } from './cron.js'
import { Declaration } from './declaration.js'
import { after } from './duration.js'
import { BruitError } from './errors.js'
import { nackFor } from './failure.js'
import { FormerCron } from './former-cron.js'
import { BATCH_MAX, Leases } from './leases.js'
import { Message, type RawMessage } from './message.js'
import type { Queue } from './queue.js'
import type { Schedule } from './schedule.js'
import { keepTrying, START_GRACE, tryOnce } from './starting.js'
import { delayForSeat, hasSuspects, leaveSeat, type Seat, takeSeat } from './suspects.js'
import { traceJob } from './tracing.js'

/** A worker's options, checked and with their defaults. Times are in milliseconds. */
export interface Settings {
  queue: Queue
  policies: Record<string, string>
  concurrency: number
  lease: number
  timeout: number
  stopTimeout: number
  schedule?: Schedule
  /** With this, the channel of `queue` is `broadcast`, as in spans. Each run adds the rest of its name. */
  broadcast?: Broadcast
  isolate: boolean
  failFast: boolean
  maxAbandoned: number
  exitWhenStuck: number
  /** How long an idle pull waits. A stop lets it end, since hanging up would cost a message on its way an attempt. */
  longPoll: number
  handler: (message: Message) => unknown
  report: (error: unknown, message?: Message) => void
}

type Delivery = RawMessage & { receipt: string; unanswered?: boolean }
type Pulled = Progress & { messages: Delivery[]; defaults?: Record<string, string>; last_deletion?: string }

interface Job {
  receipt: string
  message: Message
  /** Of a suspect. */
  seat?: Seat
  startedAt?: number
  timer?: NodeJS.Timeout
}

/** The node acts on a pull's acks first, but confirms them only in its response. So such a pull hardly waits. */
const SHORT_POLL = 50
/** Longer than a node holds an ack for an absent owner, since messages whose response nobody reads lose an attempt. */
const PULL_TIMEOUT = 11_000
const PULLS_MAX = 4
/** While a suspect runs, this pause comes before each pull that would have waited at the node. */
const WARY_PAUSE = 200
/** Of pulls that fail in a row, so about twice a minute. */
const REPORT_EVERY = 60
/** Fewer failures are an ordinary failover. */
const REPORT_AFTER = PULLS_MAX + 2
/**
 * How long acks are gathered while the jobs of a pull start. A crash repeats the jobs of that time, but each request costs
 * about 0.5 ms of CPU. With jobs that block for 1 ms, 5 ms lost a quarter of the throughput. 100 ms gained a tenth, and left
 * five times as many jobs to repeat.
 */
const GATHER = 20
/** After a job has blocked the event loop for so long, requests get a pause. One on a new connection needs several turns. */
const BLOCKED = 100
const PAUSE = 10

/** Those of the process that have not stopped. */
const consumers = new Set<Consumer>()

export class Consumer {
  /** Resolves once a node has accepted the worker, or a stop has ended its start. */
  readonly started: Promise<void>
  readonly stopped: Promise<void>
  /** Why it has stopped by itself. */
  failure?: BruitError
  /** Whether a node has responded to its first pull. */
  hasPulled = false
  private readonly ownChannel?: OwnChannel
  /** The one that it pulls from. */
  private readonly queue: Queue
  private readonly leases: Leases
  private readonly abandoned: Abandoned
  private readonly declaration: Declaration
  private readonly cron?: Cron
  private readonly runs: Cron | FormerCron
  /** The stores of each `AsyncLocalStorage` at the worker's start. */
  private readonly context = new asyncHooks.AsyncResource('bruit.worker')
  private readonly stopping = new AbortController()
  /** Each has a lease, whether it has started or not. */
  private readonly jobs = new Set<Job>()
  /** Those that wait for their turn of the event loop, and in a broadcast for a slot. */
  private readonly ready: Job[] = []
  /** Receipts of finished jobs, which leave with the next `dispatch`. */
  private readonly acks: string[] = []
  /** The requests of pulls that have no response yet. */
  private readonly open = new Set<Promise<Pulled>>()
  private pulls = 0
  /** Slots that are kept for the pulls in flight. */
  private reserved = 0
  /** Pulls that have failed in a row. */
  private failures = 0
  private stopTimer?: NodeJS.Timeout
  private ackTimer?: NodeJS.Timeout
  private wake = () => {}

  constructor(
    private readonly connection: Connection,
    private readonly settings: Settings,
  ) {
    this.ownChannel = settings.broadcast && new OwnChannel(settings.queue, settings.broadcast, settings.report, this.stopping.signal)
    this.queue = this.ownChannel?.queue ?? settings.queue
    this.leases = new Leases(connection, this.queue, settings.lease, settings.report)
    const giveUp = (error: BruitError) => {
      this.failure = error
      this.stop()
    }
    this.abandoned = new Abandoned(settings, () => this.wake(), giveUp)
    this.declaration = new Declaration(connection, settings.queue, settings.policies, this.stopping.signal)
    this.cron = settings.schedule && new Cron(connection, settings.queue, settings.schedule, settings.report, this.stopping.signal)
    this.runs = this.cron ?? new FormerCron(connection, settings.queue, settings.report, this.stopping.signal)
    consumers.add(this)
    this.started = settings.failFast ? this.start() : this.startInBackground()
    this.stopped = this.started.catch(() => this.stop()).then(() => this.run())
  }

  static async allStopped(): Promise<void> {
    for (const { stopped } of consumers) await stopped
  }

  static stopAll(): Promise<unknown> {
    for (const consumer of consumers) consumer.stop()
    return Promise.all([...consumers].map(({ stopped }) => stopped))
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

  get isStuck(): boolean {
    return this.abandoned.isFull && this.running === 0
  }

  private get running(): number {
    return this.jobs.size - this.ready.length
  }

  private get hasFreeSlot(): boolean {
    return this.running < this.settings.concurrency && !this.abandoned.isFull
  }

  /** Whether the first of `ready` can start, or has to go back. The pull of a shared channel has reserved its slot. */
  private get canAdvance(): boolean {
    return this.ready.length > 0 && (!this.ownChannel || this.hasFreeSlot || this.isStopping)
  }

  private get headers(): Record<string, string> {
    return (this.ownChannel ?? this.declaration).headers
  }

  private get isStopping(): boolean {
    return this.stopping.signal.aborted
  }

  /** A sidecar that is cut off holds a request for seconds, so a stop does not wait it out. What it brings still goes back. */
  private async startInBackground(): Promise<void> {
    const starting = this.start()
    const stopping = new Promise((resolve) => this.stopping.signal.addEventListener('abort', resolve))
    await Promise.race([starting, stopping.then(() => sleep(START_GRACE, undefined, { ref: false }))])
    if (this.hasPulled) await starting
  }

  /** Under `failFast` it throws, unlike later pulls, so a program with a wrong address or token fails at its start. */
  private async start(): Promise<void> {
    const { policies, lease, failFast, report } = this.settings
    const { connection, queue, cron, declaration } = this
    const { signal } = this.stopping
    const step = <T>(work: () => Promise<T>) => (failFast ? tryOnce(work) : keepTrying(work, signal, report))
    try {
      const name = `${queue.topic}/${queue.channel}`
      await step(() => declaration.start())
      if (cron) await step(() => cron.start())

      const headers = { ...this.headers, 'bruit-defaults': 'true' }
      const pulled = await step(() => connection.call<Pulled>('/pull', { ...queue, wait: '1ms', lease: `${lease}ms` }, { signal, headers }))
      if (pulled.last_deletion) await step(() => declaration.repeatAfter(pulled.last_deletion!))
      this.hasPulled = true
      for (const [key, value] of Object.entries(pulled.defaults ?? {})) {
        if (key in policies) continue
        console.warn(`bruit: ${name}: the default ${key}='${value}' applies, although this worker does not name it. Declaring it as null removes it`)
      }
      await this.accept(pulled)
    } catch (error) {
      if (!this.isStopping) throw error
    }
  }

  private async run(): Promise<void> {
    for (;;) {
      while (this.canAdvance) await this.startReady()
      this.dispatch()
      const isIdle = this.pulls === 0 && this.running === 0
      this.abandoned.review(isIdle && !this.isStopping)
      if (isIdle && this.isStopping) break
      await new Promise<void>((resolve) => (this.wake = resolve))
      // Jobs that end in the same turn of the event loop share a request.
      if (this.ready.length === 0) await nextTurn()
    }
    clearTimeout(this.stopTimer)
    await this.leases.close()
    await this.ownChannel?.leave(this.connection)
    consumers.delete(this)
  }

  /** One job in each turn of the event loop. Otherwise the times for which they block it would add up, and outlast their leases. */
  private async startReady(): Promise<void> {
    let dispatchedAt = performance.now()
    while (this.canAdvance) {
      // A handler may stop its worker.
      if (this.isStopping) return this.giveBack(this.ready.splice(0))
      const began = performance.now()
      this.begin(this.ready.shift()!)
      await nextTurn()

      const now = performance.now()
      if (now - dispatchedAt < GATHER || this.ready.length === 0) continue
      this.dispatch()
      dispatchedAt = now
      if (now - began > BLOCKED) await sleep(PAUSE)
    }
  }

  /** A finished job frees a slot, so its ack usually rides on the pull that fills it again. No ack waits for a pull. */
  private dispatch(): void {
    if (this.ownChannel) return this.dispatchBroadcast(this.ownChannel)
    if (this.failures > 0) this.sendAcks()
    while (!this.isStopping && !this.abandoned.isFull && this.pulls < (this.acks.length > 0 ? PULLS_MAX : 1)) {
      const count = Math.min(this.settings.concurrency - this.jobs.size - this.reserved, BATCH_MAX)
      if (count <= 0) break
      void this.pull(count, this.acks.splice(0, BATCH_MAX))
    }
    this.sendAcks()
  }

  /** Its acks never ride on a pull. That would wait for them, and so for a publisher's node that has just died. */
  private dispatchBroadcast(channel: OwnChannel): void {
    if (this.ready.length === 0) {
      this.sendAcks()
      if (!this.isStopping && this.pulls === 0 && this.hasFreeSlot) void this.pull(channel.batchSize(this.settings.concurrency), [])
    } else if (this.acks.length > 0) {
      this.ackTimer ??= setTimeout(() => this.sendAcks(), GATHER)
    }
  }

  private sendAcks(): void {
    clearTimeout(this.ackTimer)
    this.ackTimer = undefined
    this.leases.ack(this.acks.splice(0))
  }

  private async pull(count: number, acks: string[]): Promise<void> {
    const { lease, longPoll } = this.settings
    const isLong = acks.length === 0
    // A suspect may block the event loop before it kills the process. A waiting pull would take the other suspects meanwhile.
    const isWary = hasSuspects()
    const wait = isWary ? 0 : Math.min(longPoll, isLong ? Infinity : SHORT_POLL)
    const query = { ...this.queue, n: count, wait: `${wait}ms`, lease: `${lease}ms`, ack: acks.join() || undefined }
    this.pulls++
    this.reserved += count
    if (isWary && isLong) await sleep(WARY_PAUSE)
    try {
      const began = performance.now()
      const pulled = await this.request(query, acks)
      if (pulled.last_deletion) await this.declaration.repeatAfter(pulled.last_deletion)
      this.failures = 0
      await this.accept(pulled)
      // A node that is stopping ends pulls at once.
      if (isLong && pulled.messages.length === 0 && performance.now() - began < wait / 10) await sleep(SHORT_POLL)
    } catch (error) {
      if (!this.isStopping) await this.backOff(error)
    }
    this.pulls--
    this.reserved -= count
    this.wake()
  }

  private async request(query: Query, acks: string[]): Promise<Pulled> {
    const { headers } = this
    const request = this.connection.call<Pulled>('/pull', query, { headers, once: true, timeout: PULL_TIMEOUT, nodeTimeout: PULL_TIMEOUT })
    if (acks.length > 0) this.leases.ackWith(request, acks)
    this.open.add(request)
    try {
      return await request
    } finally {
      this.open.delete(request)
    }
  }

  /** Outages and refusals are waited out: a node may come back, and a token may be renewed. */
  private async backOff(error: unknown): Promise<void> {
    if (++this.failures % REPORT_EVERY === REPORT_AFTER) this.settings.report(error)
    await sleep(Math.min(10 * 2 ** this.failures, 500) * (0.5 + Math.random()))
  }

  private async accept(pulled: Pulled): Promise<void> {
    const { messages } = pulled
    if (this.ownChannel) await this.ownChannel.note(pulled)
    if (this.isStopping) return this.leases.giveBack(messages.map(({ receipt }) => receipt))
    const { isolate, concurrency } = this.settings
    const suspects: Job[] = []
    const ordinary: Job[] = []
    const unseated: string[] = []
    for (const raw of messages) {
      if (raw.headers?.[RUN_HEADER] && !(await this.runs.admits(raw, this.leases))) continue
      // A broadcast that kills the process takes its channel along.
      const isSuspect = isolate && raw.unanswered && !this.ownChannel
      const seat = isSuspect ? takeSeat(raw.attempts, concurrency) : undefined
      if (seat) suspects.push(this.hold(raw, seat))
      else if (isSuspect) unseated.push(raw.receipt)
      else ordinary.push(this.hold(raw))
    }

    // A crash costs an attempt of each message that the node believes to be here, so it has to know better before a job starts.
    if (unseated.length > 0) {
      this.leases.giveBack(unseated, delayForSeat())
      await this.leases.confirmed()
    }
    if (suspects.length > 0) await Promise.all([...consumers].map((consumer) => consumer.prepareForSuspect()))
    this.ready.push(...suspects, ...ordinary)
  }

  /** Resolves once the pulls that were waiting have ended, and the node has all answers. */
  private async prepareForSuspect(): Promise<void> {
    await Promise.allSettled(this.open)
    // In which those pulls give back what has no seat.
    await nextTurn()
    this.sendAcks()
    await this.leases.confirmed()
  }

  private hold(raw: Delivery, seat?: Seat): Job {
    const job = { receipt: raw.receipt, message: new Message(raw), seat }
    this.jobs.add(job)
    this.leases.hold(job.receipt, job.message)
    return job
  }

  private begin(job: Job): void {
    // Its lease was lost while it waited, so another worker may have it.
    if (!this.ownChannel && !this.leases.holds(job.receipt)) return this.giveBack([job])
    const { timeout } = this.settings
    job.startedAt = performance.now()
    if (timeout < Infinity) job.timer = after(timeout, () => this.timeOut(job, working))
    // A copy for each job, since `enterWith` changes the context that it is called in.
    const context = this.context.runInAsyncScope(() => new asyncHooks.AsyncResource('bruit.job'))
    const working = context.runInAsyncScope(() => this.work(job))
  }

  private async work(job: Job): Promise<void> {
    const { queue, handler } = this.settings
    try {
      await traceJob(queue, job.message, () => handler(job.message))
      // Also if the lease is lost: a late ack counts unless another worker has the message.
      if (this.end(job)) this.acks.push(job.receipt)
    } catch (error) {
      this.fail(job, error)
    }
  }

  /** A promise cannot be killed. Its slot is freed all the same, or one hanging handler would stop the worker. */
  private timeOut(job: Job, working: Promise<void>): void {
    const error = new BruitError(`the job exceeded its timeout of ${this.settings.timeout} ms`)
    this.fail(job, error)
    job.message.abort(error)
    this.abandoned.add(working)
  }

  /** A deploy is not the message's fault, so this uses no attempt. */
  private interrupt(): void {
    const error = new BruitError('the worker stopped before the job was done, which uses no attempt: raise stopTimeout')
    const running = [...this.jobs].filter(({ startedAt }) => startedAt !== undefined)
    this.giveBack([...this.jobs])
    for (const job of running) {
      job.message.abort(error)
      this.settings.report(error, job.message)
    }
  }

  private giveBack(jobs: Job[]): void {
    this.leases.giveBack(jobs.filter((job) => this.end(job)).map(({ receipt }) => receipt))
  }

  private fail(job: Job, error: unknown): void {
    if (!this.end(job)) return
    // Without dead letters, a nack would bring a rejected message back.
    if (this.ownChannel && nackFor(error).dead) this.acks.push(job.receipt)
    else this.leases.fail(job.receipt, error)
    this.settings.report(error, job.message)
  }

  /** False if the job has timed out or was interrupted, and so has its answer. */
  private end(job: Job): boolean {
    if (!this.jobs.delete(job)) return false
    clearTimeout(job.timer)
    if (job.startedAt !== undefined) this.ownChannel?.noteJob(performance.now() - job.startedAt)
    if (job.seat) leaveSeat(job.seat)
    this.leases.release(job.receipt)
    this.wake()
    return true
  }
}
