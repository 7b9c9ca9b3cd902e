// Runs workers until their queues are empty. Nothing here waits by a clock that tests replace.

import { sleep } from '../builtins.js'
import type { Query } from '../connection.js'
import { Consumer, type Settings } from '../consumer.js'
import { BruitError, reason, Reject } from '../errors.js'
import { describe, wishIn } from '../failure.js'
import { batches } from '../leases.js'
import type { Message } from '../message.js'
import { parseQueue, type Queue } from '../queue.js'
import { Retry } from '../retry.js'
import type { Worker } from '../worker.js'
import { type Api, now } from './api.js'
import { RateLimit } from './rate.js'
import { checkName } from './spelling.js'

type Failure = { message: Message; error: unknown }

/** Without `maxAttempts`, a handler that always fails would keep `drain` busy until the test times out. */
const ATTEMPTS_MAX = 25
/** Further stacks of one repeat would bury the test's failure. */
const REPEATS_LOGGED = 3
const BODY_SHOWN = 100

export class Drain {
  private readonly queues: DrainedQueue[]
  private deadline: number

  constructor(
    private readonly api: Api,
    workers: readonly Worker[],
    private readonly timeout: number,
  ) {
    const names = new Set(workers.map(queueOf))
    this.queues = [...names].map((name) => new DrainedQueue(api, name, workers.filter((worker) => queueOf(worker) === name)))
    this.deadline = now() + timeout
  }

  async run(promotions: readonly Query[], twice: boolean): Promise<void> {
    const earlier = await this.api.topicNames()
    try {
      for (const queue of this.queues) await queue.start(promotions)
      await this.untilEmpty()
      // Only now, since one worker may publish to the topic of another.
      await this.checkSpelling(earlier)
      if (!twice) return

      // All choose first, or what a repeat publishes would be repeated in some runs only.
      for (const queue of this.queues) queue.chooseRepeats()
      for (const queue of this.queues) await queue.repeat()
      await this.untilEmpty()
      for (const queue of this.queues) queue.checkRepeats()
    } finally {
      await Promise.all(this.queues.map((queue) => queue.stop()))
    }
  }

  private async untilEmpty(): Promise<void> {
    for (;;) {
      const events = this.events
      const busy: DrainedQueue[] = []
      for (const queue of this.queues) if (await queue.isBusy()) busy.push(queue)
      // A job that has run between those questions may have left a retry behind, or a message in any queue.
      if (busy.length === 0 && events === this.events) return

      const time = now()
      for (const { rate, depth } of busy) {
        if (await rate.liftIfTooSlow(depth, this.deadline - time)) this.deadline = now() + this.timeout
      }
      await sleep(5)
      this.queues.find(({ isHopeless }) => isHopeless)?.giveUp()
      if (this.api.isStopped || time > this.deadline) (busy[0] ?? this.queues[0])?.giveUp()
    }
  }

  private get events(): number {
    return this.queues.reduce((sum, { events }) => sum + events, 0)
  }

  private async checkSpelling(earlier: readonly string[]): Promise<void> {
    const created = this.queues.map(({ names }) => names.topic).filter((topic) => !earlier.includes(topic))
    for (const topic of created) {
      if (this.queues.some(({ names, events }) => names.topic === topic && events > 0)) continue
      checkName(topic, (await this.api.topicNames()).filter((it) => !created.includes(it)))
    }
  }
}

/** A broadcast worker has to get what the test has published before, and to go on there in the next drain. So its channel is durable. */
function queueOf({ queue, settings }: Worker): string {
  return settings.broadcast ? `${queue}/broadcast.${settings.broadcast.workerId}` : queue
}

/** A queue, its workers, and how their jobs have ended. */
class DrainedQueue {
  readonly names: Queue
  readonly rate: RateLimit
  depth = 0
  /** How often a job has begun or ended. */
  events = 0
  isHopeless = false
  private readonly consumers: Consumer[] = []
  private readonly finished = new Set<string>()
  private readonly failures = new Map<string, number>()
  /** By id, with their failures since they were last finished. */
  private readonly repeats = new Map<string, Failure[]>()
  private cause: unknown

  constructor(
    private readonly api: Api,
    private readonly name: string,
    private readonly workers: readonly Worker[],
  ) {
    this.names = parseQueue(name)
    this.rate = new RateLimit(api, name)
  }

  async start(promotions: readonly Query[]): Promise<void> {
    for (const { settings } of this.workers) {
      const consumer = new Consumer(this.api.connection, {
        ...settings,
        queue: this.names,
        broadcast: undefined,
        stopTimeout: 0,
        longPoll: 20,
        schedule: undefined,
        failFast: true,
        // A suspect that was put off would look like a scheduled message, and stay.
        isolate: false,
        maxAbandoned: Infinity,
        handler: (message) => this.handle(settings, message),
        report: (error, message) => this.report(settings, error, message),
      })
      this.consumers.push(consumer)
      await consumer.started
    }
    for (const { topic, channel = this.names.channel, to } of promotions) {
      if (topic === this.names.topic && channel === this.names.channel) await this.api.post('/messages/promote', { ...this.names, to })
    }
  }

  async stop(): Promise<void> {
    for (const consumer of this.consumers) {
      consumer.stop()
      // Fake timers would never end its `stopTimeout`.
      consumer['interrupt']()
    }
    for (const { stopped } of this.consumers) await stopped
    await this.rate.restore()
  }

  /** A retry may begin or end its wait between these requests, so the queue has to be idle all along. */
  async isBusy(): Promise<boolean> {
    const wasIdle = await this.isIdle()
    for (const ids of batches([...this.failures.keys()])) await this.api.post('/messages/promote', { ...this.names, id: ids.join() })
    return !wasIdle || !(await this.isIdle()) || this.consumers.some(({ isBusy }) => isBusy)
  }

  chooseRepeats(): void {
    for (const id of this.finished) this.repeats.set(id, [])
  }

  async repeat(): Promise<void> {
    for (const ids of batches([...this.repeats.keys()])) {
      // A replay gives a promoted message its schedule back.
      for (const verb of ['give', 'promote']) await this.api.post(`/messages/${verb}`, { ...this.names, id: ids.join() })
    }
  }

  /** A repeat that a retry has finished is fine: tests make handlers fail on purpose. */
  checkRepeats(): void {
    const [failure] = [...this.repeats.values()].flat()
    if (!failure) return
    const { message, error } = failure
    const lines = [
      `${this.name} finished a message, but failed when it came again`,
      `message: ${message.id} ${new TextDecoder().decode(message.body.subarray(0, BODY_SHOWN))}`,
      `error: ${describe(error).split('\n')[0]}`,
      'usual fix: recognise a repeat by message.key and return, as with ON CONFLICT DO NOTHING',
    ]
    throw new BruitError(lines.join('\n  '), { cause: error })
  }

  giveUp(): never {
    this.checkRepeats()
    const why = this.cause ? `the last error was: ${reason(this.cause)}. Fix that, or set maxAttempts` : 'does a job hang?'
    throw new BruitError(`${this.name} does not become empty; ${why}`, { cause: this.cause })
  }

  private async handle({ handler }: Settings, message: Message): Promise<void> {
    this.events++
    try {
      await handler(message)
    } catch (error) {
      throw hurried(error)
    } finally {
      this.events++
    }
    if (message.signal.aborted) return
    this.finished.add(message.id)
    this.repeats.get(message.id)?.splice(0)
  }

  private report({ report }: Settings, error: unknown, message?: Message): void {
    this.cause = error
    if (!message) return report(error)
    const count = (this.failures.get(message.id) ?? 0) + 1
    this.failures.set(message.id, count)
    const uncounted = count - message.attempts
    const hasMaxAttempts = this.workers.some(({ settings }) => settings.policies['max-attempts'])
    this.isHopeless ||= uncounted >= ATTEMPTS_MAX || (!hasMaxAttempts && message.attempts >= ATTEMPTS_MAX)

    const repeat = this.repeats.get(message.id)
    // A handler that rejects a repeat has recognised it.
    if (wishIn(error) instanceof Reject) repeat?.splice(0)
    else repeat?.push({ message, error })
    if (!repeat || repeat.length <= REPEATS_LOGGED) report(error, message)
  }

  /** Whether no message is due or in flight. */
  private async isIdle(): Promise<boolean> {
    const [topic] = await this.api.topics(this.names.topic)
    const row = topic?.channels.find(({ channel }) => channel === this.names.channel)
    this.depth = row?.depth ?? 0
    return topic?.depth === 0 && row?.depth === 0 && row.in_flight === 0
  }
}

/** A node cannot promote a retry that uses no attempt, so that gets no delay to begin with. */
function hurried(error: unknown): unknown {
  const wish = wishIn(error)
  return wish instanceof Retry && !wish.count ? new Retry({ after: 0, count: false, reason: wish.message, cause: wish.cause }) : error
}
