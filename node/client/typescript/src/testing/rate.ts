// A queue's rate limit, which a drain lifts if it cannot wait for it.

import { milliseconds } from '../duration.js'
import { parseQueue } from '../queue.js'
import type { Api } from './api.js'

type Policy = { pattern: string; key: string; value: string; holds: boolean; set_ms?: number }

const UNLIMITED = '1000000/s'

export class RateLimit {
  private undo?: () => Promise<unknown>

  constructor(
    private readonly api: Api,
    private readonly queue: string,
  ) {}

  /** Otherwise it stays, since a test may be about that limit. */
  async liftIfTooSlow(depth: number, timeLeft: number): Promise<boolean> {
    if (this.undo || depth === 0) return false
    const { policies } = await this.api.get<{ policies: Policy[] }>('/policies', parseQueue(this.queue))
    const rate = policies.find(({ key, holds }) => holds && ['rate', 'default:rate'].includes(key))
    if (!rate || (depth + 1) * interval(rate.value) < timeLeft) return false

    // This overrides a default, a flag and a wider pattern. It replaces only a policy that was set the same way.
    const policy = { pattern: this.queue, key: 'rate' }
    const set = (value: string) => this.api.changePolicy('set', { ...policy, value })
    const replaces = rate.set_ms !== undefined && rate.pattern === policy.pattern && rate.key === policy.key
    this.undo = () => (replaces ? set(rate.value) : this.api.changePolicy('unset', policy))
    await set(UNLIMITED)
    return true
  }

  async restore(): Promise<void> {
    if (!this.api.isStopped) await this.undo?.()
  }
}

/** The milliseconds between two deliveries at `100/h` or `5/10s`. */
function interval(rate: string): number {
  const parts = [...rate.matchAll(/([\d.]*)(ms|s|m|h|d)/g)]
  return parts.reduce((sum, [, count, unit]) => sum + milliseconds('rate', `${count || 1}${unit}`), 0) / parseInt(rate)
}
