import { Client } from './client.js'
import { Consumer, type Settings } from './consumer.js'
import { type Duration, milliseconds } from './duration.js'
import { InvalidRequestError } from './errors.js'
import type { Message } from './message.js'
import { type ChannelPolicies, parseQueue, policyParameters } from './queue.js'

/** Returning finishes the message. Throwing costs it an attempt, and `Reject` makes it a dead letter. */
export type Handler<T = unknown> = (message: Message<T>) => unknown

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
  /** Hears of failed jobs, with their message, and of trouble with nodes. By default they go to `console.error`. */
  onError?: (error: unknown, message?: Message) => unknown
}

const SIGNALS = ['SIGTERM', 'SIGINT'] as const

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
    const { client, concurrency = 1, lease = '30s', timeout = Infinity, stopTimeout = '25s', onError, ...policies } = options
    if (typeof handler !== 'function') {
      throw new InvalidRequestError('the handler is not a function: write worker(queue, options, handler)')
    }
    if (!Number.isInteger(concurrency) || concurrency < 1) {
      throw new InvalidRequestError(`concurrency is '${concurrency}': write a whole number, 1 or more`)
    }
    const log = (error: unknown, message?: Message) => {
      console.error(`bruit: ${queue}:${message ? ` message ${message.id} failed at attempt ${message.attempts}:` : ''}`, error)
    }
    const notify = async (error: unknown, message?: Message) => await (onError ?? log)(error, message)
    this.#client = client ?? new Client()
    this.settings = {
      queue: parseQueue(queue),
      policies: policyParameters(policies),
      concurrency,
      lease: milliseconds('lease', lease, 100),
      timeout: milliseconds('timeout', timeout, 1),
      stopTimeout: milliseconds('stopTimeout', stopTimeout),
      longPoll: 1000,
      handler: handler as Handler,
      // A broken onError must not take the worker with it.
      report: (error, message) => void notify(error, message).catch(log),
    }
  }

  /** Works until SIGTERM, SIGINT or `stop`, and then finishes the running jobs. A second signal ends the process. */
  async run(): Promise<void> {
    const consumer = this.#begin()
    const unlisten = () => SIGNALS.forEach((signal) => process.off(signal, stop))
    const stop = () => {
      unlisten()
      consumer.stop()
    }
    for (const signal of SIGNALS) process.on(signal, stop)
    await consumer.stopped
    unlisten()
    // Throws if a failed start is why it has stopped.
    await consumer.started
  }

  /** Works in the background, and leaves signals to the application. Resolves once a node has accepted the worker. */
  async start(): Promise<void> {
    const consumer = this.#begin()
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

  #begin(): Consumer {
    if (this.#consumer) throw new InvalidRequestError(`the worker of ${this.queue} is running already: await stop() first`)
    this.#consumer = new Consumer(this.#client.connection, this.settings)
    void this.#consumer.stopped.then(() => (this.#consumer = undefined))
    return this.#consumer
  }
}

/** Makes a worker for `TOPIC/CHANNEL`. */
export function worker<T = unknown>(queue: string, handler: Handler<T>): Worker<T>
export function worker<T = unknown>(queue: string, options: WorkerOptions, handler: Handler<T>): Worker<T>
export function worker<T>(queue: string, ...rest: [Handler<T>] | [WorkerOptions, Handler<T>]): Worker<T> {
  return rest.length === 1 ? new Worker(queue, {}, ...rest) : new Worker(queue, ...rest)
}
