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
  /** Deletes the channel once it has had no consumer for so long. */
  unused?: string | null
  /** Lets a default go back to an earlier value that drops or deletes more. */
  force?: boolean
}

/** Defaults for a topic. */
export interface TopicPolicies {
  /** `'5m by header:idempotency-key'` drops publishes that repeat a key. */
  dedupe?: string | null
  home?: string | null
  keep?: string | null
  /** How long messages wait while the topic has no channel. */
  unclaimed?: string | null
  /** Lets a default go back to an earlier value that drops or deletes more. */
  force?: boolean
}

/** A node that a response leaves out, by its id. */
export interface MissingNode {
  node: string
  host: string
  why: string
}

export interface Declared {
  changed: boolean
  /** The policies for which an operator's value applies instead, by the node's names, such as `max-attempts`. */
  overridden: Record<string, string>
  /** The defaults that apply although they were not named. This and the following are absent if there are none. */
  inherited?: Record<string, string>
  /** The defaults that stay in place of stricter earlier values. One that stays unset is empty. */
  kept?: Record<string, string>
  /** What was not applied and why, and what has become stricter. */
  warnings?: string[]
  /** The nodes that go by the old defaults until they hear of these. */
  missing?: MissingNode[]
}

/** Logs what a program that ignores the result would miss. */
export function reported(name: string, declared: Declared): Declared {
  for (const warning of declared.warnings ?? []) console.warn(`bruit: ${name}: ${warning}`)
  for (const { host, why } of declared.missing ?? []) {
    const who = host === 'any other node' ? 'the rest of the mesh' : host
    console.warn(`bruit: ${name}: ${who} does not follow the declaration yet: ${why}`)
  }
  return declared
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
  // `force: false` must not count as a policy, since a worker that has any needs the permission `manage`.
  const given = Object.entries(policies).filter(([name, value]) => (name === 'force' ? Boolean(value) : value !== undefined))
  return Object.fromEntries(given.map(([name, value]) => [name.replace(/[A-Z]/g, '-$&').toLowerCase(), String(value ?? '')]))
}
