// Requests to the mesh: picks a node, retries, fails over, and turns refusals into errors.

import { os, sleep } from './builtins.js'
import { Discovery } from './discovery.js'
import { type Duration, milliseconds } from './duration.js'
import { BruitError, InvalidRequestError, reason, UnavailableError } from './errors.js'
import type { Response } from './http/response.js'
import type { Request } from './http/socket.js'
import { inLine } from './line.js'
import { type Address, mayGetToken, Nodes } from './nodes.js'
import { hostRefusal, interpret, NodeUnavailable, ProxyRefusal, TokenRefusal } from './responses.js'
import { Token, type TokenSource } from './token.js'
import { type TlsOptions, Transport } from './transport.js'

export interface ClientOptions extends TlsOptions {
  /** `HOST:PORT` or `https://HOST:PORT`. By default `BRUIT_NODE` and `BRUIT_NODES`, or else `127.0.0.1:4151`. */
  nodes?: string | readonly string[]
  /**
   * By default `BRUIT_TOKEN`. A function is asked again after a minute, and after a refusal.
   * It goes to another host only if the address begins with `https://` or `http://`.
   */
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
  /** How long the node is asked to hold its response back. It is added to both timeouts. */
  wait?: number
  /** Whether the first failure is final. The next call still goes to the next node. */
  once?: boolean
}

/** The part of a call's time that one node gets. A silent one must leave time for another. */
const NODE_SHARE = 0.4
const DISCOVER_TIMEOUT = 3000
/** By how many ms a timer may come early. */
const TIMER_SLACK = 5
const UNTRUSTED = /CERT|UNABLE_TO_VERIFY|^ERR_SSL|^EPROTO$/

export class Connection {
  readonly timeout: number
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
    const { method = 'POST', headers = {}, body, signal, wait = 0, timeout = this.timeout, nodeTimeout = timeout * NODE_SHARE } = options
    const path = `${endpoint}?${encode(query)}`
    const deadline = performance.now() + wait + timeout
    const failures = new Map<string, unknown>()
    const traffic = endpoint.startsWith('/publish') ? 'publish' : 'other'
    await this.discovery.beforeCall()

    for (let attempt = 1; ; attempt++) {
      const node = this.nodes.nextAfter(traffic, failures)
      try {
        const overtime = traffic === 'publish' ? () => this.overtime(node, nodeTimeout, deadline) : undefined
        const response = await this.send(node, { method, path, headers, body, timeout: wait + nodeTimeout, overtime }, deadline)
        const result = interpret(node, endpoint, response)
        if (failures.size > 0 && this.nodes.placeOf(node) >= 0) this.nodes.current[traffic] = node
        this.nodes.hasPublished ||= traffic === 'publish'
        await this.discovery.afterSuccess(node)
        return result as T
      } catch (error) {
        if (error instanceof BruitError) throw error
        // An attempt that the deadline has cut short says less than the one before it.
        if (!failures.has(node.url) || performance.now() < deadline - TIMER_SLACK) failures.set(node.url, error)
      }
      const errors = [...failures.values()]
      const isTokenRefused = errors.some((it) => it instanceof TokenRefusal)
      // A node that does not take the token names no others.
      if (!isTokenRefused || this.nodes.named.length > 0) await this.discovery.searchBeyond(node, deadline - performance.now())
      // The token may be wrong everywhere, and a proxy may refuse this request alone. That gets one round, and moves no other call.
      if (isTokenRefused || errors.some((it) => it instanceof ProxyRefusal)) {
        const isOver = failures.has(this.nodes.nextAfter(traffic, failures).url) || performance.now() >= deadline
        if (isOver) throw unserved(endpoint, failures)
        continue
      }
      this.discovery.afterFailure(traffic, node)

      // Every node gets its turn before a pause.
      const rounds = attempt / this.nodes.usable.length
      const pause = Number.isInteger(rounds) ? Math.min(10 * 2 ** rounds, 500) * (0.5 + Math.random()) : 0
      const isHopeless = rounds >= 1 && errors.every(isUntrusted)
      if (options.once || isHopeless || performance.now() + pause + 1 >= deadline) throw unserved(endpoint, failures)
      await sleep(pause, undefined, { signal })
    }
  }

  /** A call that waits for its turn. */
  publish<T>(endpoint: string, query: Query, content: Pick<Request, 'headers' | 'body'>): Promise<T> {
    return inLine(this.addresses, this.timeout, (timeout) => this.call<T>(endpoint, query, { ...content, timeout }))
  }

  /** A node that is ready may be waiting for a replica. To send a publish again would store it twice. */
  private async overtime(node: Address, share: number, deadline: number): Promise<number> {
    if (performance.now() >= deadline) return 0
    const isReady = (await this.get(node, '/health/ready', share / 4)) !== undefined
    return isReady ? Math.min(share, deadline - performance.now()) : 0
  }

  private async send(node: Address, request: Request, deadline: number): Promise<Response> {
    const sendWith = (token: string) => {
      const headers: Request['headers'] = { ...request.headers, 'user-agent': 'bruit-typescript', 'bruit-client': this.name }
      if (token) {
        this.checkWayOfToken(node)
        headers.authorization = `Bearer ${token}`
      }
      if (node.id) headers['bruit-mesh-of'] = node.id
      const timeout = Math.max(1, Math.min(request.timeout, deadline - performance.now()))
      return this.transport.send(node, { ...request, headers, timeout })
    }
    const token = await this.token.current(deadline)
    const response = await sendWith(token)
    if (response.status !== 401 && response.status !== 403) return response
    const renewed = await this.token.renew(deadline)
    const last = renewed === token ? response : await sendWith(renewed)

    // If a configured node wants a token, the program has to hear that.
    const isAnonymous = !renewed && !this.nodes.configured.includes(node)
    // The program's own node may only be restarting, so what another one thinks of this host fails no call.
    const why = node.url !== this.nodes.first.url && hostRefusal(last, isAnonymous)
    if (!why) return last
    this.nodes.setAside(node)
    throw new Error(why)
  }

  private checkWayOfToken(node: Address): void {
    // Every configured address is checked, so that a wrong one shows now and not in the first failover.
    const { configured } = this.nodes
    const exposed = [...configured, node].find((it) => !mayGetToken(it))
    if (!exposed) return
    const remedy = 'write https://HOST:4152, or http://HOST:4151 where a service mesh or the network encrypts'
    const why = `the token is not sent to ${exposed.url.replace('http://', '')} in clear text: ${remedy}`
    throw configured.includes(exposed) ? new InvalidRequestError(why) : new Error(why)
  }

  private async get(node: Address, path: string, longest = DISCOVER_TIMEOUT): Promise<string | undefined> {
    const timeout = Math.min(this.timeout * NODE_SHARE, longest)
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

function isUntrusted(error: unknown): boolean {
  return UNTRUSTED.test((error as NodeJS.ErrnoException).code ?? '')
}

/** A node's refusal says most, then a proxy's, then silence. */
function unserved(endpoint: string, failures: Map<string, unknown>): BruitError {
  const errors = [...failures.values()]
  const ofToken = errors.find((it) => it instanceof TokenRefusal)
  if (ofToken) return ofToken.cause
  const ofNode = errors.find((it) => it instanceof NodeUnavailable)
  const ofProxy = errors.find((it) => it instanceof ProxyRefusal)
  if (ofProxy && !ofNode) return ofProxy.cause

  const tried = [...failures].map(([url, error]) => `${url}: ${reason(error)}`).join('; ')
  const advice = errors.some(isUntrusted)
    ? 'Check caFile and certFile, and that this is the port for HTTPS'
    : 'Check that a node runs there, or name another in nodes or BRUIT_NODE. A sidecar that runs may be cut off, or have its token refused: see its log'
  const error = new UnavailableError(`no node took ${endpoint} (${tried}). ${advice}`, { cause: errors.at(-1) })
  return Object.assign(error, ofNode?.cause)
}
