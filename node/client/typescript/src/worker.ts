import { checkedBroadcast } from './broadcast.js'
import { Client } from './client.js'
import { Consumer, type Settings } from './consumer.js'
import { type Duration, milliseconds } from './duration.js'
import { InvalidRequestError } from './errors.js'
import { describe, wishIn } from './failure.js'
import type { Message } from './message.js'
import { type ChannelPolicies, parseQueue, policyParameters } from './queue.js'
import { Retry } from './retry.js'
import { Schedule } from './schedule.js'
import { stopOnSignal } from './signals.js'

/** Returning finishes the message. Throwing costs it an attempt, `Retry` says when it comes again, and `Reject` makes it a dead letter. */
export type Handler<T = unknown> = (message: Message<T>) => unknown

/** Wraps a job. `run` calls the handler: return or await its promise. What the hook throws or swallows counts as the job's result. */
export type Around = (message: Message, run: () => Promise<unknown>) => unknown

/** Policies are declared when the worker starts, which needs the permission `manage`. */
export interface WorkerOptions extends Omit<ChannelPolicies, 'concurrency' | 'lease'> {
  /** By default one that is configured by the environment. */
  client?: Client
  /** Jobs at a time in this worker. 1 by default. */
  concurrency?: number
  /** How long a message stays hidden after its worker has died. It is extended while the job runs. 30 s by default. */
  lease?: Duration
  /** How long a job may take before it counts as failed. No limit by default. */
  timeout?: Duration
  /** How long running jobs may take once the worker is told to stop. 25 s by default. */
  stopTimeout?: Duration
  /** Run at these times, such as `'0 3 * * *'`: once, however many workers there are. */
  cron?: string
  /** The time zone of `cron`, such as `'Europe/Berlin'`. UTC by default. */
  zone?: string
  /** Runs around each job, in its context and span, and within its timeout. */
  around?: Around
  /** Whether messages whose worker has vanished are tried apart from each other. True by default. */
  isolate?: boolean
  /** With so many handlers that run on after their `timeout`, the worker stops pulling. By default `concurrency`, and at least 8. */
  maxAbandoned?: number
  /** Once the worker has had only such handlers for this long, `run` stops all workers of the process and throws. Off by default. */
  exitWhenStuck?: Duration
  /** Whether the start waits for a node, and can fail. If not, the worker keeps trying in the background. True by default. */
  failFast?: boolean
  /** Get every message of the topic, on a channel that belongs to this process and goes with it. Name only the topic. */
  broadcast?: boolean
  /** With `broadcast`: called and awaited once the subscription stands, and again whenever messages may have been missed. */
  onReset?: () => unknown
  /** Hears of failed jobs, with their message, and of trouble with nodes. By default they go to `console.error`. */
  onError?: (error: unknown, message?: Message) => unknown
}

const ABANDONED_MIN = 8

/** A handler for the messages of one channel. It does nothing before `run` or `start`. */
export class Worker<T = unknown> {
  /** @internal */
  readonly settings: Settings
  readonly #client: Client
  #consumer?: Consumer

  constructor(
    readonly queue: string,
    options: WorkerOptions,
    handler: Handler<T>,
  ) {
    const { client, concurrency = 1, lease = '30s', timeout = Infinity, stopTimeout = '25s', onError, cron, zone, failFast = true, ...rest } = options
    const { around, isolate = true, maxAbandoned = Math.max(concurrency, ABANDONED_MIN), exitWhenStuck = Infinity, ...others } = rest
    const { broadcast, onReset, ...declared } = others
    const policies = policyParameters(declared)
    if (typeof handler !== 'function') {
      throw new InvalidRequestError('the handler is not a function: write worker(queue, options, handler)')
    }
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new InvalidRequestError(`concurrency is '${concurrency}': write a whole number, 1 or more`)
    }
    if (!(maxAbandoned >= 1)) throw new InvalidRequestError(`maxAbandoned is '${maxAbandoned}': write 1 or more, or Infinity`)
    if (around !== undefined && typeof around !== 'function') {
      throw new InvalidRequestError('around is not a function: write around: (message, run) => run()')
    }
    if (zone !== undefined && cron === undefined) {
      throw new InvalidRequestError("zone is the time zone of cron: give that too, or give a node's zone to the client")
    }
    if (onReset !== undefined && !(broadcast && typeof onReset === 'function')) {
      throw new InvalidRequestError('onReset has to be a function, and needs broadcast: true')
    }
    const log = (error: unknown, message?: Message) => logError(queue, error, message)
    const notify = async (error: unknown, message?: Message) => await (onError ?? log)(error, message)
    this.#client = client ?? new Client()
    this.settings = {
      broadcast: broadcast ? checkedBroadcast(queue, Object.keys(policies), cron, onReset) : undefined,
      queue: parseQueue(broadcast ? `${queue}/broadcast` : queue),
      policies,
      concurrency,
      lease: milliseconds('lease', lease, 100),
      timeout: milliseconds('timeout', timeout, 1),
      stopTimeout: milliseconds('stopTimeout', stopTimeout),
      schedule: cron === undefined ? undefined : new Schedule(cron, zone),
      isolate,
      failFast,
      maxAbandoned,
      exitWhenStuck: milliseconds('exitWhenStuck', exitWhenStuck),
      longPoll: 1000,
      handler: around ? wrap(handler as Handler, around) : (handler as Handler),
      // A broken onError must not take the worker with it.
      report: (error, message) => void notify(error, message).catch(log),
    }
  }

  /** Works until SIGTERM, SIGINT or `stop`, and then finishes the running jobs. A second signal ends the process. */
  async run(): Promise<void> {
    const consumer = this.#begin(this.settings)
    stopOnSignal(consumer, this.settings.stopTimeout)
    await consumer.stopped
    if (consumer.failure) {
      // The error is meant to end the process, which would cost the jobs of its other workers an attempt.
      await Consumer.stopAll()
      throw consumer.failure
    }
    // Throws if a failed start is why it has stopped.
    await consumer.started
  }

  /** Works in the background, and leaves signals to the application. Resolves once a node has accepted the worker, or at once without `failFast`. */
  async start(): Promise<void> {
    // Nobody would hear that it has given up.
    const consumer = this.#begin({ ...this.settings, exitWhenStuck: Infinity })
    if (!this.settings.failFast) return
    await consumer.started.catch(async (error: unknown) => {
      await consumer.stopped
      throw error
    })
  }

  /** Takes no more messages. Resolves once the running jobs have ended and the node has their results. */
  async stop(): Promise<void> {
    this.#consumer?.stop()
    await this.#consumer?.stopped
  }

  #begin(settings: Settings): Consumer {
    if (this.#consumer) throw new InvalidRequestError(`the worker of ${this.queue} is running already: await stop() first`)
    const consumer = new Consumer(this.#client.connection, settings)
    this.#consumer = consumer
    // Not to stdout, which may carry the program's own output. The caller hears of a failed start.
    const announce = () => console.error(`bruit: ${this.queue}: the worker has started, with concurrency ${settings.concurrency}`)
    consumer.started.then(() => consumer.hasPulled && announce(), () => {})
    void consumer.stopped.then(() => (this.#consumer = undefined))
    return consumer
  }
}

function wrap(handler: Handler, around: Around): Handler {
  return (message) => {
    const run = async () => await handler(message)
    let running: Promise<unknown> | undefined
    // A hook that lacks its `return` must not finish a message whose job still runs.
    return around(message, () => (running = run())) ?? running
  }
}

function logError(queue: string, error: unknown, message?: Message): void {
  if (!message) return console.error(`bruit: ${queue}:`, error)
  const wish = wishIn(error)
  const job = `bruit: ${queue}: message ${message.id}`
  if (wish instanceof Retry) console.error(`${job} asks for a retry at attempt ${message.attempts}:`, describe(wish))
  else console.error(`${job} failed at attempt ${message.attempts}:`, error)
}

/** Makes a worker for `TOPIC/CHANNEL`, or with `broadcast` for `TOPIC`. */
export function worker<T = unknown>(queue: string, handler: Handler<T>): Worker<T>
export function worker<T = unknown>(queue: string, options: WorkerOptions, handler: Handler<T>): Worker<T>
export function worker<T>(queue: string, ...rest: [Handler<T>] | [WorkerOptions, Handler<T>]): Worker<T> {
  return rest.length === 1 ? new Worker(queue, {}, ...rest) : new Worker(queue, ...rest)
}
