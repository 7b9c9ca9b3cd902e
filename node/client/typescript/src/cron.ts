// A recurring job, without a leader. Every worker schedules the next run, and the topic's `dedupe` keeps one.
// The Python client writes the same messages, so the two can share a queue.

import { sleep } from './builtins.js'
import type { Connection, Query } from './connection.js'
import { BruitError, InvalidRequestError, reason } from './errors.js'
import type { Leases } from './leases.js'
import type { RawMessage } from './message.js'
import type { Declared, Queue } from './queue.js'
import type { Schedule } from './schedule.js'

/** It holds CHANNEL@TIME. Messages without it are never dropped as repeats. */
const RUN_HEADER = 'cron-run'
const RUN = /^(.*)@(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)$/
const TOPIC_POLICIES = { home: 'one', dedupe: `40d by header:${RUN_HEADER}` }
const HOUR = 3_600_000
/** A run is published at most so early, which leaves it within the window of `dedupe` until it is due. */
const HORIZON = 35 * 24 * HOUR
/** A worker that was held up, as by a failover, still publishes the runs of so long ago. */
const CATCH_UP = 60_000
/** During a deploy, neither version knows whether it is the old one. So each leaves the other's runs alone for so long. */
const DEPLOY_GRACE = HOUR
/** The wall clock can jump during a sleep. */
const LONGEST_SLEEP = 30_000
const PAUSE = 1000

export class Cron {
  private readonly started = Date.now()

  constructor(
    private readonly connection: Connection,
    private readonly queue: Queue,
    private readonly schedule: Schedule,
    private readonly report: (error: unknown) => void,
    private readonly stopping: AbortSignal,
  ) {}

  /** Only the first run can fail, so that a missing permission shows at once. */
  async start(): Promise<void> {
    const due = this.schedule.nextAfter(Date.now())
    await (due - HORIZON <= Date.now() ? this.publish(due) : this.declare())
    this.log(`the next run is at ${format(due)}`)
    this.keepPublishing(due).catch(this.report)
  }

  /** Whether a message is for the handler. Any other gets its answer here. */
  admits({ headers, attempts, receipt }: RawMessage & { receipt: string }, leases: Leases): boolean {
    const [, channel, time = ''] = RUN.exec(headers?.[RUN_HEADER] ?? '') ?? []
    const due = Date.parse(time)
    if (Number.isNaN(due)) return true

    const late = Date.now() - due
    if (channel !== this.queue.channel) {
      leases.ack([receipt])
    } else if (attempts > 1 || due < this.started || this.schedule.has(due)) {
      // This schedule says nothing about a run that has begun, or an earlier one that was missed or redriven.
      return true
    } else if (late < DEPLOY_GRACE) {
      leases.giveBack([receipt], Math.max(Math.round(late / 10), PAUSE))
    } else {
      this.log(`the run at ${time} is skipped, since it is not in this worker's schedule`)
      leases.ack([receipt])
    }
    return false
  }

  private async keepPublishing(due: number): Promise<void> {
    while (await this.sleepUntil(due - HORIZON)) {
      try {
        await this.publish(due)
      } catch (cause) {
        const error = new BruitError(`cannot schedule the next run, and will try again: ${reason(cause)}`, { cause })
        if (await this.sleepUntil(Date.now() + PAUSE)) this.report(error)
        continue
      }
      await this.sleepUntil(due)
      due = this.schedule.nextAfter(Math.max(due, Date.now() - CATCH_UP))
    }
  }

  /** Returns whether the worker still runs. */
  private async sleepUntil(time: number): Promise<boolean> {
    for (let left = time - Date.now(); left > 0 && !this.stopping.aborted; left = time - Date.now()) {
      await sleep(Math.min(left, LONGEST_SLEEP), undefined, { signal: this.stopping }).catch(() => {})
    }
    return !this.stopping.aborted
  }

  private async publish(due: number): Promise<void> {
    // Each time, since a queue that was deleted comes back without its policies.
    await this.declare()
    const at = format(due)
    const run = `${this.queue.channel}@${at}`
    const headers = { 'content-type': 'application/json', 'idempotency-key': run, [`bruit-header-${RUN_HEADER}`]: run }
    const body = Buffer.from(JSON.stringify({ due: at }))
    await this.connection.call('/publish', { topic: this.queue.topic, at }, { headers, body, signal: this.stopping })
  }

  private async declare(): Promise<void> {
    const { topic } = this.queue
    const declare = (query: Query) => this.connection.call<Declared>('/declare', query, { signal: this.stopping })
    this.refuseOther((await declare({ topic })).inherited)
    let declared = await declare({ topic, ...TOPIC_POLICIES })
    // Somebody has removed the default, and no other has replaced it. Nodes of 0.4.0 refuse `force`, and keep nothing.
    if (declared.kept) declared = await declare({ topic, ...TOPIC_POLICIES, force: true })
    this.refuseOther(declared.overridden)
    await declare(this.queue)
  }

  private refuseOther(policies: Record<string, string> = {}): void {
    for (const [key, needed] of Object.entries(TOPIC_POLICIES)) {
      if ((policies[key] ?? needed) === needed) continue
      const conflict = `cron needs ${key}='${needed}', but the topic ${this.queue.topic} has '${policies[key]}'`
      throw new InvalidRequestError(`${conflict}: use another topic, or set that policy on this one`)
    }
  }

  private log(text: string): void {
    console.error(`bruit: ${this.queue.topic}/${this.queue.channel}: ${text}`)
  }
}

function format(time: number): string {
  return new Date(time).toISOString().replace('.000', '')
}
