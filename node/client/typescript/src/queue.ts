// The names and policies of queues, as the node takes them.

import { InvalidRequestError } from './errors.js'

/** Defaults for a channel. `bruit help policies` explains the values, and `null` removes a default. */
export interface ChannelPolicies {
  /** Failed deliveries before a message is a dead letter. Without it, a message is retried for ever. */
  maxAttempts?: number | string | null
  /** The wait before a retry: `'1s 10m'` doubles from a second to ten minutes. */
  backoff?: string | null
  /** Messages in flight in the whole mesh. */
  concurrency?: number | null
  expire?: string | null
  fair?: string | null
  lease?: string | null
  maxDepth?: string | null
  only?: string | null
  order?: string | null
  priority?: string | null
  rate?: string | null
  start?: string | null
}

/** Defaults for a topic. */
export interface TopicPolicies {
  /** `'5m by header:idempotency-key'` drops publishes that repeat a key. */
  dedupe?: string | null
  home?: string | null
  keep?: string | null
}

export interface Declared {
  changed: boolean
  /** The policies for which an operator's value applies instead, by the node's names, such as `max-attempts`. */
  overridden: Record<string, string>
}

export type Queue = { topic: string; channel: string }

export function parseQueue(name: string): Queue {
  const [topic, channel, ...rest] = name.split('/')
  if (!topic || !channel || rest.length > 0) {
    throw new InvalidRequestError(`'${name}' is not a queue: write TOPIC/CHANNEL, such as 'orders/billing'`)
  }
  return { topic, channel }
}

/** `TOPIC`, or `TOPIC/CHANNEL`. */
export function parseName(name: string): { topic: string; channel?: string } {
  return name.includes('/') ? parseQueue(name) : { topic: name }
}

/** The node checks names and values, so a new policy needs no new client. */
export function policyParameters(policies: ChannelPolicies | TopicPolicies): Record<string, string> {
  const given = Object.entries(policies).filter(([, value]) => value !== undefined)
  return Object.fromEntries(given.map(([name, value]) => [name.replace(/[A-Z]/g, '-$&').toLowerCase(), String(value ?? '')]))
}
