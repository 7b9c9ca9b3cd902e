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
export const RUN_HEADER = 'cron-run'
const RUN = /^(.*)@(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)$/
const TOPIC_POLICIES = { home: 'one', dedupe: `40d by header:${RUN_HEADER}` }
const HOUR = 3_600_000
/** A run is published at most so early, which leaves it within the window of `dedupe` until it is due. */
const HORIZON = 35 * 24 * HOUR
/** A worker that was held up, as by a failover, still publishes the runs of so long ago. */
const CATCH_UP = 60_000
/** During a deploy, neither version knows whether it is the old one. So each leaves the other's runs alone for so long. */
const DEPLOY_GRACE = HOUR
/** The same under `order=all`, once such a run holds up one of this version. */
const ORDER_GRACE = 60_000
/** The wall clock can jump during a sleep. */
const LONGEST_SLEEP = 30_000
export const PAUSE = 1000

type Policy = { key: string; value: string; holds?: boolean }

export class Cron {
  private readonly started = Date.now()
  /** The run that holds this version up, and until when it may. */
  private blocker?: { due: number; until: number }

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
  async admits({ headers, attempts, receipt }: RawMessage & { receipt: string }, leases: Leases): Promise<boolean> {
    const [, channel, time = ''] = RUN.exec(headers?.[RUN_HEADER] ?? '') ?? []
    const due = Date.parse(time)
    if (Number.isNaN(due)) return true

    if (channel !== this.queue.channel) {
      leases.ack([receipt])
      return false
    }
    // This schedule says nothing about a run that has begun, or an earlier one that was missed or redriven.
    if (attempts > 1 || due < this.started || this.schedule.has(due)) return true

    const delay = await this.delayForOtherVersion(due)
    if (delay) {
      leases.giveBack([receipt], delay)
    } else {
      this.log(`the run at ${time} is skipped, since it is not in this worker's schedule`)
      leases.ack([receipt])
    }
    return false
  }

  /** When to offer its run again, unless that has waited long enough. */
  private async delayForOtherVersion(due: number): Promise<number | undefined> {
    const late = Date.now() - due
    if (late >= DEPLOY_GRACE) return undefined
    const delay = Math.max(Math.round(late / 10), PAUSE)
    if (this.schedule.nextAfter(due) > Date.now() + delay || !(await this.isOrdered().catch(() => false))) return delay

    if (this.blocker?.due !== due) this.blocker = { due, until: performance.now() + ORDER_GRACE }
    return performance.now() < this.blocker.until ? PAUSE : undefined
  }

  private async isOrdered(): Promise<boolean> {
    const { policies } = await this.connection.call<{ policies: Policy[] }>('/policies', this.queue, { method: 'GET', signal: this.stopping })
    return policies.some(({ key, value, holds }) => holds && key.replace('default:', '') === 'order' && value === 'all')
  }

  private async keepPublishing(due: number): Promise<void> {
    while (await this.sleepUntil(due - HORIZON)) {
      const hasToWait = due - Date.now() > PAUSE
      try {
        await this.publish(due)
      } catch (cause) {
        const error = new BruitError(`cannot schedule the next run, and will try again: ${reason(cause)}`, { cause })
        if (await this.sleepUntil(Date.now() + PAUSE)) this.report(error)
        continue
      }
      if (!(await this.sleepUntil(due))) return
      const following = this.schedule.nextAfter(Math.max(due, Date.now() - CATCH_UP))
      // The topic may have been deleted meanwhile. If not, `dedupe` drops this.
      if (hasToWait) await this.publish(due).catch(() => {})
      due = following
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
    // Somebody has removed the default, and no other has replaced it.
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
