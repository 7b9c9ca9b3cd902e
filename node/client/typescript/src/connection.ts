// Requests to the mesh: picks a node, retries, fails over, and turns refusals into errors.

import { os, sleep } from './builtins.js'
import { Discovery } from './discovery.js'
import { type Duration, milliseconds } from './duration.js'
import {
  BruitError,
  InvalidMessageError,
  InvalidRequestError,
  PermissionDeniedError,
  QueueFullError,
  reason,
  UnavailableError,
} from './errors.js'
import type { Response } from './http/response.js'
import type { Request } from './http/socket.js'
import { inLine } from './line.js'
import { type Address, Nodes } from './nodes.js'
import { Token, type TokenSource } from './token.js'
import { type TlsOptions, Transport } from './transport.js'

export interface ClientOptions extends TlsOptions {
  /** `HOST:PORT` or `https://HOST:PORT`. By default `BRUIT_NODE` and `BRUIT_NODES`, or else `127.0.0.1:4151`. */
  nodes?: string | readonly string[]
  /** By default `BRUIT_TOKEN`. A function is asked again after a minute, and after a refusal. */
  token?: TokenSource
  /** A file with the token, which is read again as often. */
  tokenFile?: string
  /** How long a call keeps trying while no node takes it. 15 s by default. */
  timeout?: Duration
  /** Whether to fail over to the other nodes that a node names. True by default. */
  discover?: boolean
  /** Prefer the nodes with this `--topology-zone`. */
  zone?: string
  /** Whether to pick a node at random. By default it does if the first address is a node's own, on another host. */
  spread?: boolean
  /** How the web UI lists this client. By default its host and process id. */
  name?: string
}

export type Query = Record<string, string | number | boolean | undefined>

interface CallOptions extends Partial<Pick<Request, 'method' | 'headers' | 'body'>> {
  /** Ends the retries, but not an attempt that is under way. */
  signal?: AbortSignal
  /** How long all attempts may take. */
  timeout?: number
  /** How long one node may take. */
  nodeTimeout?: number
  /** Whether the first failure is final. The next call still goes to the next node. */
  once?: boolean
}

/** The part of a call's time that one node gets. A silent one must leave time for another. */
const NODE_SHARE = 0.4
const DISCOVER_TIMEOUT = 3000
/** How much of a proxy's page is quoted. */
const QUOTE_MAX = 200
const UNTRUSTED = /CERT|UNABLE_TO_VERIFY|^ERR_SSL|^EPROTO$/
/** By endpoint, the fields of which a node's response has at least one. */
const OWN_FIELDS: Record<string, string[]> = {
  '/publish': ['id', 'duplicate', 'routed'],
  '/publish/batch': ['messages'],
  '/pull': ['messages'],
  '/declare': ['changed'],
}

export class Connection {
  readonly timeout: number
  /** Of requests other than publishes, even if a retry has succeeded. */
  failedAttempts = 0
  private readonly nodes: Nodes
  private readonly token: Token
  private readonly transport: Transport
  private readonly name: string
  private readonly discovery: Discovery
  private readonly addresses: string

  constructor(options: ClientOptions) {
    const { BRUIT_NODE, BRUIT_NODES, BRUIT_TOKEN = '' } = process.env
    const { nodes = [BRUIT_NODE, BRUIT_NODES].filter(Boolean).join() || '127.0.0.1', token, tokenFile } = options
    if (token && tokenFile) throw new InvalidRequestError('give either token or tokenFile, not both')
    this.timeout = milliseconds('timeout', options.timeout ?? '15s', 1)
    this.addresses = String(nodes)
    this.nodes = new Nodes(this.addresses, options)
    this.token = tokenFile ? Token.inFile(tokenFile) : new Token(token ?? BRUIT_TOKEN)
    this.transport = new Transport(options)
    this.name = options.name ?? `${os.hostname()}:${process.pid}`
    this.discovery = new Discovery(this.nodes, options.discover ?? true, (node, path) => this.get(node, path))
  }

  async call<T>(endpoint: string, query: Query, options: CallOptions = {}): Promise<T> {
    const { method = 'POST', headers = {}, body, signal, timeout = this.timeout, nodeTimeout = timeout * NODE_SHARE } = options
    const path = `${endpoint}?${encode(query)}`
    const deadline = performance.now() + timeout
    const failures = new Map<string, unknown>()
    const traffic = endpoint.startsWith('/publish') ? 'publish' : 'other'
    await this.discovery.beforeCall()

    for (let attempt = 1; ; attempt++) {
      const node = this.nodes.nextAfter(traffic, failures)
      try {
        const result = interpret(node, endpoint, await this.send(node, { method, path, headers, body, timeout: nodeTimeout }, deadline))
        if (failures.size > 0 && this.nodes.placeOf(node) >= 0) this.nodes.current[traffic] = node
        this.nodes.hasPublished ||= traffic === 'publish'
        await this.discovery.afterSuccess(node)
        return result as T
      } catch (error) {
        if (error instanceof BruitError) throw error
        failures.set(node.url, error)
        if (traffic !== 'publish') this.failedAttempts++
      }
      await this.discovery.afterFailure(traffic, node, deadline - performance.now())

      // Every node gets its turn before a pause.
      const rounds = attempt / this.nodes.all.length
      const pause = Number.isInteger(rounds) ? Math.min(10 * 2 ** rounds, 500) * (0.5 + Math.random()) : 0
      const isHopeless = rounds >= 1 && [...failures.values()].every(isUntrusted)
      if (options.once || isHopeless || performance.now() + pause + 1 >= deadline) throw unavailable(endpoint, failures)
      await sleep(pause, undefined, { signal })
    }
  }

  /** A call that waits for its turn. */
  publish<T>(endpoint: string, query: Query, content: Pick<Request, 'headers' | 'body'>): Promise<T> {
    return inLine(this.addresses, this.timeout, (timeout) => this.call<T>(endpoint, query, { ...content, timeout }))
  }

  private async send(node: Address, request: Request, deadline: number): Promise<Response> {
    const sendWith = (token: string) => {
      const headers: Request['headers'] = { ...request.headers, 'bruit-client': this.name }
      if (token) headers.authorization = `Bearer ${token}`
      if (node.id) headers['bruit-mesh-of'] = node.id
      const timeout = Math.max(1, Math.min(request.timeout, deadline - performance.now()))
      return this.transport.send(node, { ...request, headers, timeout })
    }
    const token = await this.token.current(deadline)
    const response = await sendWith(token)
    if (response.status !== 401 && response.status !== 403) return response
    const renewed = await this.token.renew(deadline)
    return renewed === token ? response : sendWith(renewed)
  }

  private async get(node: Address, path: string): Promise<string | undefined> {
    const timeout = Math.min(this.timeout * NODE_SHARE, DISCOVER_TIMEOUT)
    // Most probed nodes will not be used, and an idle connection takes one of their places.
    const headers: Request['headers'] = path === '/health/live' ? { connection: 'close' } : {}
    const response = await this.send(node, { method: 'GET', path, headers, timeout }, performance.now() + timeout).catch(() => undefined)
    return response?.status === 200 ? response.text : undefined
  }
}

function encode(query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined)
  return new URLSearchParams(given as [string, string][]).toString()
}

/** Throws a `BruitError` if every node would refuse the request, and any other error if it is worth another attempt. */
function interpret(node: Address, endpoint: string, response: Response): unknown {
  const { status, headers, text } = response
  const document = parsed(text)
  if (status === 200) {
    if (!isOfBruit(endpoint, document)) throw new Error('what responds there is not bruit')
    return document
  }
  const said = [document?.message ?? summary(response), headers.get('x-bruit-hint')].filter(Boolean).join(': ')
  if (headers.get('x-bruit-refused') === 'full') {
    throw new QueueFullError(`${said}. Publish again later, add workers, or raise max-depth`)
  }
  if (status >= 500 || status === 408 || status === 429) throw new Error(`${status} ${said}`)
  // During an upgrade, another node may do.
  if (/^there is no parameter "(ack|backoff)"/.test(said)) throw new Error('it is older than 0.4.0')
  if (status === 413) throw new InvalidMessageError(`too large: ${said}. Publish less at a time`)
  if (status === 401 || status === 403) {
    const advice = "Check token, tokenFile or BRUIT_TOKEN. Behind a sidecar, only the sidecar's token counts: check its --token-file"
    throw new PermissionDeniedError(`${node.url} denies access: ${said}. ${advice}`)
  }
  throw new InvalidRequestError(`${node.url} refuses the request with ${status}: ${said}`)
}

/** Another service may respond to everything with 200, and the message would be lost. */
function isOfBruit(endpoint: string, document: unknown): boolean {
  if (!document || typeof document !== 'object' || Array.isArray(document)) return false
  const hasOwnField = OWN_FIELDS[endpoint]?.some((field) => field in document) ?? true
  // A sidecar's buffer has no id to give.
  return hasOwnField || (endpoint === '/publish' && Object.keys(document).length === 0)
}

function parsed(text: string): { message?: string } | undefined {
  try {
    return JSON.parse(text) as { message?: string }
  } catch {
    return undefined
  }
}

/** A proxy's response, in one line. */
function summary({ status, headers, text }: Response): string {
  const words = /^\s*</.test(text) ? (/<title>([^<]*)/i.exec(text)?.[1] ?? 'a web page') : text
  const why = words.trim().slice(0, QUOTE_MAX).replace(/\s+/g, ' ').replace(new RegExp(`^${status} `), '')
  const target = headers.get('location')?.split('?')[0]?.slice(0, QUOTE_MAX)
  return [why, target && `to ${target}`].filter(Boolean).join(', ')
}

function isUntrusted(error: unknown): boolean {
  return UNTRUSTED.test((error as NodeJS.ErrnoException).code ?? '')
}

function unavailable(endpoint: string, failures: Map<string, unknown>): UnavailableError {
  const errors = [...failures.values()]
  const tried = [...failures].map(([url, error]) => `${url}: ${reason(error)}`).join('; ')
  const advice = errors.some(isUntrusted)
    ? 'Check caFile and certFile, and that this is the port for HTTPS'
    : 'Check that a node runs there, or name another in nodes or BRUIT_NODE. A sidecar that runs may be cut off, or have its token refused: see its log'
  return new UnavailableError(`no node took ${endpoint} (${tried}). ${advice}`, { cause: errors.at(-1) })
}
