// Reads a topic from a position that the program keeps.

import { sleep, util } from './builtins.js'
import type { Connection } from './connection.js'
import { InvalidRequestError, UnavailableError } from './errors.js'
import { Message, type RawMessage } from './message.js'
import type { MissingNode } from './queue.js'

export interface ReadOptions {
  /** Whether to wait for new messages, and through outages. Otherwise the iteration ends once all is read. */
  follow?: boolean
  /** The most messages in a batch: 1,000 by default and at most. */
  batchSize?: number
  /** Ends the iteration at once, which then throws the signal's reason. */
  signal?: AbortSignal
}

/** One response to a reader. `T` is the type of the messages' JSON, which nothing checks. */
export interface Batch<T = unknown> {
  /** It may be empty. */
  readonly messages: Message<T>[]
  /** Where to go on after all of `messages`. Store it as text of any length. */
  readonly position: string
  /** The nodes whose messages come later. */
  readonly missing: readonly MissingNode[]
  /** The nodes whose messages were deleted unread. `position` is behind that gap, so no later batch reports it. */
  readonly gone: readonly MissingNode[]
}

type RawBatch = Omit<Batch, 'messages'> & { messages: RawMessage[] }

const BATCH_MAX = 1000
/** How long a node waits for a message. */
const WAIT = 2000
/** After an empty response. A node that is stopping, or has too many readers, does not wait. */
const EMPTY_PAUSE = 100
/** After no node has served a request. */
const FAILURE_PAUSE = 1000

/** One call of `read`. */
export class Reader {
  private readonly start: string
  private readonly follow: boolean
  private readonly batchSize: number
  private readonly signal?: AbortSignal

  constructor(
    private readonly connection: Connection,
    private readonly topic: string,
    start: string | Date,
    { follow = false, batchSize = BATCH_MAX, signal }: ReadOptions,
  ) {
    // An invalid date gives null.
    this.start = util.types.isDate(start) ? start.toJSON() : start
    if (typeof this.start !== 'string' || !this.start) {
      throw new InvalidRequestError(`start is ${util.inspect(start)}: pass 'first', a time, or the position of a batch`)
    }
    if (!Number.isInteger(batchSize) || batchSize < 1 || batchSize > BATCH_MAX) {
      throw new InvalidRequestError(`batchSize is '${batchSize}': pass a number from 1 to ${BATCH_MAX}`)
    }
    this.follow = follow
    this.batchSize = batchSize
    this.signal = signal
  }

  async *batches<T>(): AsyncGenerator<Batch<T>, void> {
    // This does not wait: a start such as `now` has to become a position before a retry can move it.
    let batch = await this.unlessAborted(() => this.ask(this.start, 0))
    let wereMissing = new Set<string>()
    for (;;) {
      const { messages, position, missing, gone } = batch
      for (const node of [...gone, ...missing.filter((it) => !wereMissing.has(it.node))]) this.warn(described(node))
      wereMissing = new Set(missing.map((it) => it.node))
      yield { messages: messages.map((raw) => new Message<T>(raw)), position, missing, gone }

      const isEmpty = messages.length === 0 && gone.length === 0
      if (isEmpty && !this.follow) break
      if (isEmpty) await this.unlessAborted(() => sleep(EMPTY_PAUSE))
      batch = await this.unlessAborted(() => this.next(position))
    }

    if (batch.missing.length > 0) {
      const advice = 'Read on from the last position later, or wait for it with follow: true'
      throw new UnavailableError(`a part of ${this.topic} cannot be read now: ${batch.missing.map(described).join('; ')}. ${advice}`)
    }
  }

  private async next(position: string): Promise<RawBatch> {
    const { follow, signal } = this
    for (;;) {
      try {
        return await this.ask(position, follow ? WAIT : 0)
      } catch (error) {
        if (!follow || signal?.aborted || !(error instanceof UnavailableError)) throw error
        this.warn(`cannot read, and will try again: ${error.message}`)
        await sleep(FAILURE_PAUSE, undefined, { signal })
      }
    }
  }

  private ask(start: string, wait: number): Promise<RawBatch> {
    const query = { topic: this.topic, n: this.batchSize, wait: `${wait}ms` }
    // In the body, since a position can outgrow the URLs that proxies take.
    return this.connection.call('/read', query, { body: Buffer.from(start), wait, signal: this.signal })
  }

  /** A request that is under way cannot be interrupted, so it is left behind. It takes nothing from anybody. */
  private async unlessAborted<T>(work: () => Promise<T>): Promise<T> {
    const { signal } = this
    signal?.throwIfAborted()
    const { promise, resolve, reject } = Promise.withResolvers<T>()
    const abort = () => reject(signal?.reason)
    signal?.addEventListener('abort', abort)
    work().then(resolve, reject)
    return promise.finally(() => signal?.removeEventListener('abort', abort))
  }

  private warn(text: string): void {
    console.warn(`bruit: ${this.topic}: ${text}`)
  }
}

function described({ node, host, why }: MissingNode): string {
  return `${host || 'a former node'} (${node}) ${why}`
}
