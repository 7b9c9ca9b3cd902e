import { type ClientOptions, Connection } from './connection.js'
import { InvalidRequestError } from './errors.js'
import { type BatchOptions, outgoing, type PublishOptions } from './outgoing.js'
import { type ChannelPolicies, type Declared, parseName, policyParameters, reported, type TopicPolicies } from './queue.js'
import { type Batch, Reader, type ReadOptions } from './reading.js'
import { tracePublish } from './tracing.js'

type Published = { id?: string }

const TRACE_HEADERS = ['traceparent', 'tracestate', 'baggage']

/** Publishes, declares and reads. It connects when it is first used. The clients of a process share their connections. */
export class Client {
  readonly #options: ClientOptions
  #connection: Connection
  #environment = process.env.BRUIT_NODE

  constructor(options: ClientOptions = {}) {
    if (typeof options !== 'object' || Array.isArray(options)) {
      throw new InvalidRequestError("a client takes options: write new Client({ nodes: 'HOST:4151' })")
    }
    this.#options = options
    this.#connection = new Connection(options)
  }

  /** @internal */
  get connection(): Connection {
    // An application makes its client on import, before a test's fixture has started a node and named it here.
    if (this.#options.nodes === undefined && this.#environment !== process.env.BRUIT_NODE) {
      this.#connection = new Connection(this.#options)
      this.#environment = process.env.BRUIT_NODE
    }
    return this.#connection
  }

  /**
   * Publishes a string or bytes as they are, and any other value as JSON.
   *
   * @returns The id, once the message is durable. There is none if the topic has dropped a duplicate, or only routes.
   */
  async publish(topic: string, value: unknown, options: PublishOptions = {}): Promise<string | undefined> {
    return tracePublish(topic, async (trace) => {
      const { body, headers, ...schedule } = outgoing(value, options, trace)
      const request = { headers: Object.fromEntries(Object.entries(headers).map(httpHeader)), body: Buffer.from(body) }
      return (await this.connection.publish<Published>('/publish', { topic, ...schedule }, request)).id
    })
  }

  /** Publishes up to 1,000 values, which are accepted or refused as a whole. Returns their ids in order. */
  async publishMany<T>(topic: string, values: readonly T[], options: BatchOptions<T> = {}): Promise<(string | undefined)[]> {
    if ('key' in options) {
      throw new InvalidRequestError('each message needs a key of its own: pass a function, such as (it) => ({ key: it.id })')
    }
    if (typeof values?.map !== 'function') throw new InvalidRequestError('the values are not an array: use publish for one')
    if (values.length === 0) return []
    return tracePublish(topic, async (trace) => {
      const messages = values.map((value, index) => {
        const { body, ...rest } = outgoing(value, typeof options === 'function' ? options(value, index) : options, trace)
        return typeof body === 'string' ? { body, ...rest } : { body_base64: base64(body), ...rest }
      })
      const request = { headers: { 'content-type': 'application/json' }, body: Buffer.from(JSON.stringify({ messages })) }
      const published = await this.connection.publish<{ messages: Published[] }>('/publish/batch', { topic }, request)
      return published.messages.map(({ id }) => id)
    })
  }

  /** Creates `TOPIC` or `TOPIC/CHANNEL` with default policies, which an operator's override. Needs the permission `manage`. */
  async declare(name: string, policies: ChannelPolicies | TopicPolicies = {}): Promise<Declared> {
    return reported(name, await this.connection.call('/declare', { ...policyParameters(policies), ...parseName(name) }))
  }

  /**
   * Iterates over a topic's messages, in batches that each have the position behind them. Check each batch's `gone` for a gap.
   * The iteration ends once all is read, or throws an `UnavailableError` if a node's messages are out of reach.
   *
   * @param start `'first'`, a time such as `'-1h'` or a `Date`, or the position of an earlier batch.
   */
  read<T = unknown>(topic: string, start: string | Date, options: ReadOptions = {}): AsyncGenerator<Batch<T>, void> {
    return new Reader(this.connection, topic, start, options).batches<T>()
  }
}

function httpHeader([name, text]: [string, string]): [string, string] {
  // Under their own names, a proxy that traces can continue the trace.
  if (TRACE_HEADERS.includes(name) && /^[ -~]+$/.test(text) && text === text.trim()) return [name, text]
  // HTTP would trim or refuse some values.
  return [`bruit-base64-${name}`, base64(text)]
}

function base64(content: string | Uint8Array): string {
  return Buffer.from(content).toString('base64')
}
