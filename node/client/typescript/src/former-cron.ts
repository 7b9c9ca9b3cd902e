// What a worker without `cron` does with the runs of other channels, which its topic gives it like any message.
//
// It may be there to follow them, as for an audit. Or its own `cron` was removed, and it must not run at their times.
// Only in that case does the topic have a run of its channel.

import type { Connection, Query } from './connection.js'
import { PAUSE, RUN_HEADER } from './cron.js'
import { BruitError, reason, UnavailableError } from './errors.js'
import type { Leases } from './leases.js'
import type { RawMessage } from './message.js'
import type { Queue } from './queue.js'

type Found = { messages?: RawMessage[]; next_ms?: number }

const WARNING =
  'this was a recurring job, so it skips the runs of the other jobs in its topic. ' +
  'That is remembered for only 40 days: delete this channel, or move the worker to another topic'

export class FormerCron {
  private wasRecurring?: boolean

  constructor(
    private readonly connection: Connection,
    private readonly queue: Queue,
    private readonly report: (error: unknown) => void,
    private readonly stopping: AbortSignal,
  ) {}

  /** Whether a message is for the handler. Any other gets its answer here. */
  async admits({ headers, receipt }: RawMessage & { receipt: string }, leases: Leases): Promise<boolean> {
    const [channel, time] = headers?.[RUN_HEADER]?.split('@') ?? []
    if (!time || channel === this.queue.channel) return true

    if (this.wasRecurring === undefined) {
      try {
        this.wasRecurring = await this.findsOwnRun()
      } catch (cause) {
        if (cause instanceof UnavailableError || this.stopping.aborted) {
          this.report(new BruitError(`cannot tell yet whether the run of ${channel} is for this worker: ${reason(cause)}`, { cause }))
          leases.giveBack([receipt], PAUSE)
          return false
        }
        // A proxy may refuse searches. In doubt, a message is delivered.
        this.wasRecurring = false
      }
      if (this.wasRecurring) console.warn(`bruit: ${this.queue.topic}/${this.queue.channel}: ${WARNING}`)
    }

    if (this.wasRecurring) leases.ack([receipt])
    return !this.wasRecurring
  }

  private async findsOwnRun(): Promise<boolean> {
    const query: Query = { topic: this.queue.topic, only: `header:${RUN_HEADER} ~ ${this.queue.channel}@*`, n: 1 }
    do {
      const found = await this.connection.call<Found>('/messages', query, { method: 'GET', signal: this.stopping })
      if (found.messages?.length) return true
      query.from = found.next_ms
    } while (query.from)
    return false
  }
}
