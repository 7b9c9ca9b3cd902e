import { InvalidMessageError, reason } from './errors.js'

/** A message in the node's JSON. */
export interface RawMessage {
  id: string
  timestamp: number
  attempts: number
  headers?: Record<string, string>
  headers_base64?: Record<string, string>
  body?: string
  body_base64?: string
}

/** One delivery of a message. `T` is the type of its JSON, which nothing checks. */
export class Message<T = unknown> {
  readonly id: string
  /** The publisher's key, or else the id. A retried publish has a new id and the same key, so use this to skip repeats. */
  readonly key: string
  /** 1 at the first delivery, and 0 for a reader. */
  readonly attempts: number
  /** When it was published. */
  readonly timestamp: Date
  /** Names are in lower case. A value that is not UTF-8 is read as Latin-1. */
  readonly headers: Readonly<Record<string, string>>
  readonly #raw: RawMessage
  #body?: Buffer
  #controller?: AbortController

  constructor(raw: RawMessage) {
    const headers = { ...raw.headers }
    for (const [name, encoded] of Object.entries(raw.headers_base64 ?? {})) headers[name] = atob(encoded)
    this.id = raw.id
    this.key = headers['idempotency-key'] ?? raw.id
    this.attempts = raw.attempts
    this.timestamp = new Date(raw.timestamp / 1e6)
    this.headers = headers
    this.#raw = raw
  }

  get body(): Buffer {
    const { body, body_base64 = '' } = this.#raw
    return (this.#body ??= body === undefined ? Buffer.from(body_base64, 'base64') : Buffer.from(body))
  }

  /** Aborts when another worker may get the message: its lease is lost, or `timeout` or `stopTimeout` has passed. */
  get signal(): AbortSignal {
    // Made on demand, since most handlers never ask.
    return (this.#controller ??= new AbortController()).signal
  }

  text(): string {
    if (this.#raw.body === undefined) throw new InvalidMessageError('the body is not UTF-8: read its bytes from message.body')
    return this.#raw.body
  }

  json(): T {
    const text = this.text()
    try {
      return JSON.parse(text) as T
    } catch (cause) {
      throw new InvalidMessageError(`the body is not JSON: read it with message.text()\n${reason(cause)}`, { cause })
    }
  }

  /** @internal */
  abort(why: Error): void {
    this.#controller ??= new AbortController()
    this.#controller.abort(why)
  }
}
