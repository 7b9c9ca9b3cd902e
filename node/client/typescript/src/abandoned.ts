// A worker's handlers that have timed out and still run. A promise cannot be killed, so their number needs a bound.

import { after } from './duration.js'
import { BruitError } from './errors.js'

interface Limits {
  maxAbandoned: number
  exitWhenStuck: number
  report: (error: unknown) => void
}

export class Abandoned {
  private count = 0
  /** A promise that nothing can settle any more never returns, but does no work either. */
  private readonly collected = new FinalizationRegistry<void>(() => this.remove())
  private wasFull = false
  private stuckTimer?: NodeJS.Timeout

  constructor(
    private readonly limits: Limits,
    private readonly onReturn: () => void,
    private readonly giveUp: (error: BruitError) => void,
  ) {}

  get isFull(): boolean {
    return this.count >= this.limits.maxAbandoned
  }

  add(handler: Promise<void>): void {
    this.collected.register(handler, undefined, handler)
    void handler.then(() => {
      this.collected.unregister(handler)
      this.remove()
    })
    this.count++
  }

  /** Reports what has changed. A worker is stuck while it is at the bound and has no other work. */
  review(isIdle: boolean): void {
    const { exitWhenStuck, report } = this.limits
    if (this.isFull && !this.wasFull) {
      const advice = 'Have them obey message.signal, or raise timeout or maxAbandoned'
      report(new BruitError(`${this.count} handlers run on after their timeout, so the worker takes no more jobs. ${advice}`))
    }
    this.wasFull = this.isFull

    if (!isIdle || !this.isFull) {
      clearTimeout(this.stuckTimer)
      this.stuckTimer = undefined
    } else if (!this.stuckTimer) {
      const error = new BruitError(`the worker is stuck: it has only ${this.count} handlers left that have timed out. Restart the process`)
      this.stuckTimer = after(exitWhenStuck, () => exitWhenStuck < Infinity && this.giveUp(error))
      report(error)
    }
  }

  private remove(): void {
    this.count--
    this.onReturn()
  }
}
