// A channel that belongs to one run of a worker, and the bookmark from which any node can make it again.

import { crypto, os } from './builtins.js'
import type { Connection } from './connection.js'
import { BruitError, InvalidRequestError, reason } from './errors.js'
import { BATCH_MAX } from './leases.js'
import type { Queue } from './queue.js'

/** With this, a name has at most 64 characters. */
const HOST_MAX = 24
/** In place of a bookmark, this asks for the first. */
const NEW = 'new'
/** A channel that is not given up within this time goes a minute later. */
const LEAVE_TIMEOUT = 2000
/** The work in a batch. What has been pulled is beyond the reach of a pause, a removal or `expire`. */
const BATCH_TIME = 100
const TOPIC_POLICIES = ['copies', 'dedupe', 'durability', 'home', 'keep', 'quota', 'store', 'unclaimed']

/** What a worker's options say of it. */
export interface Broadcast {
  onReset?: () => unknown
  /** For the test fixture, which gives each worker a durable channel. */
  workerId: string
}

/** What the response to a pull says of it. */
export type Progress = { bookmark?: string; missed?: number }

const randomHex = () => crypto.randomBytes(4).toString('hex')

export function checkedBroadcast(topic: string, policies: string[], cron?: string, onReset?: () => unknown): Broadcast {
  if (!topic || topic.includes('/')) {
    throw new InvalidRequestError(`'${topic}' is not a topic: broadcast names its own channel, so write only TOPIC`)
  }
  if (cron !== undefined) throw new InvalidRequestError('cron runs once for all workers, and broadcast in each: choose one')
  if (policies.length > 0) {
    const commands = policies.map((key) => commandToSet(topic, key)).join(' and ')
    throw new InvalidRequestError(`a broadcast worker cannot declare ${policies.join(', ')}: use ${commands}`)
  }
  return { onReset, workerId: randomHex() }
}

function commandToSet(topic: string, key: string): string {
  const pattern = TOPIC_POLICIES.includes(key) ? topic : `${topic}/broadcast.*`
  return `bruit policy set '${pattern}' ${key}=VALUE`
}

export class OwnChannel {
  readonly queue: Queue
  private bookmark = NEW
  private needsReset = true
  private hasWarned = false
  /** A moving average. A handler counts as slow until it has proved quick. */
  private jobTime = BATCH_TIME
  /** Pulls overlap, but resets must not. */
  private resets = Promise.resolve()

  constructor(
    { topic, channel }: Queue,
    private readonly options: Broadcast,
    private readonly report: (error: unknown) => void,
    private readonly stopping: AbortSignal,
  ) {
    const host = os.hostname().split('.')[0]!.replace(/[^\w-]/g, '-').slice(0, HOST_MAX) || 'host'
    this.queue = { topic, channel: `${channel}.${host}.${process.pid}.${randomHex()}#ephemeral` }
  }

  get headers(): Record<string, string> {
    return { 'bruit-bookmark': this.bookmark }
  }

  batchSize(concurrency: number): number {
    return Math.min(Math.floor(concurrency * Math.max(BATCH_TIME / this.jobTime, 1)), BATCH_MAX)
  }

  noteJob(milliseconds: number): void {
    this.jobTime = (3 * this.jobTime + milliseconds) / 4
  }

  /** Resolves once `onReset` has ended, if that is due, or the worker stops. */
  note({ bookmark, missed }: Progress): Promise<void> {
    if (bookmark) {
      this.bookmark = bookmark
    } else if (!this.hasWarned) {
      this.hasWarned = true
      console.warn(`bruit: ${this.queue.topic}: messages may be missed without notice: let the header Bruit-Bookmark through the proxy`)
    }
    if (missed) {
      this.report(new BruitError(`this process has missed ${missed} messages`))
      this.needsReset = true
    }
    return (this.resets = this.resets.then(() => this.resetIfNeeded()))
  }

  async leave(connection: Connection): Promise<void> {
    if (this.bookmark === NEW) return
    await connection.call('/unsubscribe', this.queue, { once: true, nodeTimeout: LEAVE_TIMEOUT, timeout: LEAVE_TIMEOUT }).catch(() => {})
  }

  private async resetIfNeeded(): Promise<void> {
    const { onReset } = this.options
    if (!this.needsReset || !onReset || this.stopping.aborted) return
    this.needsReset = false

    let giveUp = () => {}
    const stopped = new Promise<void>((resolve) => (giveUp = resolve))
    this.stopping.addEventListener('abort', giveUp)
    try {
      await Promise.race([onReset(), stopped])
    } catch (cause) {
      this.needsReset = true
      this.report(new BruitError(`onReset has failed, and will be called again: ${reason(cause)}`, { cause }))
    }
    this.stopping.removeEventListener('abort', giveUp)
  }
}
