// What a node is told about the error of a job: the message's fate, and a text with the error's causes.

import { util } from './builtins.js'
import type { Query } from './connection.js'
import { Reject } from './errors.js'
import { Retry } from './retry.js'

/** An error travels in the URL, where a byte may take three. */
const SENT_BYTES_MAX = 1500
/** What a node keeps of it. */
const KEPT_BYTES_MAX = 500
/** Of the outermost error in the first line, so that the root cause fits into the part by which the node groups. */
const OUTER_BYTES_MAX = 60
const CAUSE_BYTES_MAX = 160
/** Causes may form a circle, and a group may have thousands of members. */
const ERRORS_MAX = 16

/** Anything can be thrown. An error's other properties are left out, since they may hold credentials. */
type Thrown = Partial<Record<'name' | 'message' | 'stack' | 'cause' | 'errors', unknown>>

/** The parameters of `/nack`. */
export function nackFor(error: unknown): Query {
  try {
    const wish = wishIn(error)
    if (wish instanceof Reject) return { backoff: true, dead: true, error: cut(wish.message || 'rejected', SENT_BYTES_MAX) }
    if (wish?.after === undefined) return { backoff: true, error: describe(wish ?? error) }
    return { delay: `${wish.after}ms`, unseen: !wish.count || undefined, error: describe(wish) }
  } catch {
    // One of its getters has thrown.
    return { backoff: true, error: 'an error that cannot be read' }
  }
}

/** The `Reject` or `Retry` that was thrown. A group has one if all its members agree, and then the longest delay holds. */
export function wishIn(error: unknown, groups: unknown[] = []): Reject | Retry | undefined {
  if (error instanceof Reject || error instanceof Retry) return error
  if (groups.includes(error)) return undefined
  const wishes = membersOf(error).map((member) => wishIn(member, [...groups, error]))
  if (wishes.every((wish) => wish instanceof Reject)) return wishes[0]

  const retries = wishes.filter((wish) => wish instanceof Retry)
  if (retries.length < wishes.length || retries.some(({ count }) => count !== retries[0]!.count)) return undefined
  return retries.sort((a, b) => (b.after ?? 0) - (a.after ?? 0))[0]
}

/** The first line has the error and its root cause. The other causes and members follow, and then the stack. */
export function describe(error: unknown): string {
  const { stack } = Object(error) as Thrown
  const causes = [...family(error)].slice(1)
  if (causes.length === 0) {
    const shown = error instanceof Retry ? String(error) : (stack ?? error)
    return cut(typeof shown === 'string' ? shown : util.inspect(shown, { depth: 0 }), SENT_BYTES_MAX)
  }

  const root = summary(causes.find((cause) => causesOf(cause).length === 0) ?? causes.at(-1))
  const outer = summary(error)
  const short = cut(outer, OUTER_BYTES_MAX)
  const lines = [`${short}, caused by ${root}`]
  if (short !== outer) lines.push(outer)
  for (const other of new Set(causes.map(summary))) if (other !== root) lines.push(`and by ${other}`)
  if (typeof stack === 'string' && !(error instanceof Retry)) lines.push(...(stack.match(/^ +at .*/gm) ?? []))
  return cut(lines.join('\n'), KEPT_BYTES_MAX)
}

/** An error and all that lie behind it, depth first. */
function family(error: unknown, found = new Set<unknown>()): Set<unknown> {
  if (found.has(error) || found.size >= ERRORS_MAX) return found
  found.add(error)
  for (const cause of causesOf(error)) family(cause, found)
  return found
}

function causesOf(error: unknown): unknown[] {
  return [...membersOf(error), (Object(error) as Thrown).cause].filter((cause) => summary(cause) !== '')
}

function membersOf(error: unknown): unknown[] {
  const { errors } = Object(error) as Thrown
  return Array.isArray(errors) ? errors : []
}

/** One line, which is empty for what is neither an error nor a plain value. */
function summary(error: unknown): string {
  const { name, message } = Object(error) as Thrown
  const parts = typeof message === 'string' ? [name, message] : [error]
  const text = parts.filter((part) => part && (typeof part === 'string' || typeof part === 'number')).join(': ')
  return cut(text, CAUSE_BYTES_MAX).replace(/\s+/g, ' ')
}

/** Never within a character. */
function cut(text: string, bytes: number): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(bytes)).read)
}
