// The fixture's own requests to its node.

import { sleep } from '../builtins.js'
import type { Connection, Query } from '../connection.js'
import { BruitError, InvalidRequestError, UnavailableError } from '../errors.js'
import { Transport } from '../transport.js'

type Channel = { channel: string; depth: number; in_flight: number }
type Topic = { topic: string; depth: number; channels: Channel[] }

export const TIMEOUT = 60_000

/** Milliseconds by a clock that fake timers leave alone, unlike `performance` and `hrtime`. */
export function now(): number {
  return process.uptime() * 1000
}

export class Api {
  isStopped = false

  constructor(readonly connection: Connection) {}

  async topics(topic?: string): Promise<Topic[]> {
    return (await this.get<{ topics: Topic[] }>('/mesh/queues', { topic })).topics
  }

  async topicNames(): Promise<string[]> {
    return (await this.topics()).map(({ topic }) => topic)
  }

  async channels(topic: string): Promise<string[]> {
    return (await this.topics(topic)).flatMap(({ channels }) => channels.map(({ channel }) => channel))
  }

  get<T>(endpoint: string, query: Query): Promise<T> {
    return this.patiently(() => this.connection.call<T>(endpoint, query, { method: 'GET' }))
  }

  post(endpoint: string, query: Query): Promise<unknown> {
    return this.patiently(() => this.connection.call(endpoint, query))
  }

  /** The response is empty, which `call` does not accept. */
  async changePolicy(verb: 'set' | 'unset', policy: Record<string, string>): Promise<void> {
    const node = this.connection['nodes'].all[0]!
    const path = `/policies/${verb}?${new URLSearchParams(policy).toString()}`
    const { status, text } = await this.patiently(() => new Transport({}).send(node, { method: 'POST', path, headers: {}, timeout: TIMEOUT }))
    if (status !== 200) throw new InvalidRequestError(`cannot change the ${policy.key} of ${policy.pattern}: ${text}`)
  }

  /** A test may crash the node, or advance fake timers so that a request times out early. */
  private async patiently<T>(call: () => Promise<T>): Promise<T> {
    const began = now()
    for (;;) {
      try {
        return await call()
      } catch (error) {
        const isRefused = error instanceof BruitError && !(error instanceof UnavailableError)
        if (isRefused || this.isStopped || now() - began > TIMEOUT / 2) throw error
      }
      await sleep(20)
    }
  }
}
