// Turns a value and its options into a message for the node.

import { crypto, util } from './builtins.js'
import { type Duration, milliseconds } from './duration.js'
import { InvalidMessageError, InvalidRequestError, reason } from './errors.js'

export interface PublishOptions {
  headers?: Record<string, string>
  /** Identifies the message across retries, as `message.key` and the header `idempotency-key`. Random by default. */
  key?: string | number
  /** Deliver it after this time. */
  delay?: Duration
  /** Deliver it at this time. */
  at?: Date
}

/** The options of all messages of a batch, or a function that gives those of each, such as its key. */
export type BatchOptions<T> = Omit<PublishOptions, 'key'> | ((value: T, index: number) => PublishOptions)

export interface Outgoing {
  body: string | Uint8Array
  headers: Record<string, string>
  delay?: string
  at?: string
}

const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]+$/

export function outgoing(value: unknown, options: PublishOptions, trace: Record<string, string>): Outgoing {
  const { headers: given = {}, key, delay, at, ...rest } = options
  // A misspelt delay would send next week's job now.
  const [unknown] = Object.keys(rest)
  if (unknown) throw new InvalidRequestError(`${unknown} is not an option of a publish: use headers, key, delay or at`)
  if (at !== undefined && (!util.types.isDate(at) || Number.isNaN(at.getTime()))) {
    throw new InvalidRequestError(`at is '${String(at)}': give a valid Date`)
  }

  const [body, type] = serialize(value)
  if (body.length === 0 && !given['ce-specversion']) throw new InvalidMessageError('the message is empty: give it a body')
  const headers: Outgoing['headers'] = { 'content-type': type, 'idempotency-key': crypto.randomUUID(), ...trace }
  for (const [name, text] of Object.entries(given)) {
    if (!HEADER_NAME.test(name) || typeof text !== 'string') {
      throw new InvalidRequestError(`the header '${name}' is invalid: give it a name that HTTP allows, and a string as its value`)
    }
    headers[name.toLowerCase()] = text
  }
  if (key || key === 0) headers['idempotency-key'] = String(key)
  return { body, headers, at: at?.toISOString(), delay: delay === undefined ? undefined : `${milliseconds('delay', delay)}ms` }
}

function serialize(value: unknown): [body: string | Uint8Array, type: string] {
  if (typeof value === 'string') return [value, 'text/plain; charset=utf-8']
  if (util.types.isUint8Array(value)) return [value, 'application/octet-stream']
  if (util.types.isAnyArrayBuffer(value)) return serialize(new Uint8Array(value))
  try {
    const json = JSON.stringify(value, refuseLoss) as string | undefined
    if (json === undefined) throw new TypeError(`its type is ${typeof value}`)
    return [json, 'application/json']
  } catch (cause) {
    throw new InvalidMessageError(`the value is not JSON: ${reason(cause)}. Convert it, or publish a string or bytes`, { cause })
  }
}

/** `JSON.stringify` would silently write these as `null` or `{}`. */
function refuseLoss(_key: string, value: unknown): unknown {
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`it contains ${value}`)
  // Built-in objects such as a Map, a Blob or an Error keep their content out of sight. One with `toJSON` is converted by now.
  const kind = typeof value === 'object' && value && Object.prototype.toString.call(value).slice('[object '.length, -1)
  if (kind && kind !== 'Object' && kind !== 'Array') throw new TypeError(`it contains a value of the type ${kind}`)
  return value
}
