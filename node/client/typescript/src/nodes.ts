import { net } from './builtins.js'
import { InvalidRequestError } from './errors.js'

export interface Address {
  url: string
  tls: boolean
  host: string
  port: number
  socketPath?: string
  /** For a node that another one has named: the configured host that led to it. */
  via?: string
  /** Of such a node. From this host, its address may lead to another mesh, which then refuses. */
  id?: string
  /** Whether the program has written `http://` before it, or before the first address if another node has named it. */
  allowsClearText?: boolean
}

interface Entrance {
  id?: string
  host: string
  http_port: number
  https_port?: number
  zone?: string
}

/** The response of `/mesh/entrances`. */
export interface Entrances {
  node: Entrance
  others: Entrance[]
  reached?: 'locally' | 'directly' | 'indirectly'
}

/** Each fails over by itself: a node that has too many pulls must not lose its publishers. */
export type Traffic = 'publish' | 'other'

const LOOPBACK = ['127.0.0.1', '::1', 'localhost']
/** Lots are below 1. This is added to those drawn after the first publish. */
const LATE = 1
/** Beyond this many lots, those of absent nodes are dropped. */
const LOTS_MAX = 256
/** For how long a node that does not serve this host is left alone. It is ready, so no probe tells when that ends. */
const SET_ASIDE_FOR = 60_000
const FORM = /^(?:(https?):\/\/)?(?:\[([\da-f:.]+)\]|([\w.-]*))(?::(\d+))?\/?$/i

function address(tls: boolean, host: string, port: number, via?: string): Address {
  return { url: `${tls ? 'https' : 'http'}://${net.isIPv6(host) ? `[${host}]` : host}:${port}`, tls, host, port, via }
}

function parse(text: string): Address {
  if (/^\.*\//.test(text)) return { url: text, tls: false, host: 'localhost', port: 80, socketPath: text }
  const [whole, scheme, ipv6, name, port] = FORM.exec(net.isIPv6(text) ? `[${text}]` : text) ?? []
  if (!whole || Number(port) > 65535) {
    throw new InvalidRequestError(`'${text}' is not a node's address: write HOST:4151 or https://HOST:4152`)
  }
  const tls = scheme?.toLowerCase() === 'https'
  const allowsClearText = scheme?.toLowerCase() === 'http'
  return { ...address(tls, ipv6 || name || '127.0.0.1', Number(port ?? (tls ? 4152 : 4151))), allowsClearText }
}

/** A token leaves this host only over TLS, unless the program has said otherwise. */
export function mayGetToken({ tls, allowsClearText, host }: Address): boolean {
  return tls || allowsClearText || isOwnHost(host.toLowerCase())
}

/** No other name counts, since DNS may lead elsewhere next time. A Unix socket has the host `localhost`. */
function isOwnHost(host: string): boolean {
  const ipv4 = host.replace(/^::ffff:/, '')
  return LOOPBACK.includes(host) || (ipv4.startsWith('127.') && net.isIPv4(ipv4))
}

function distinct(addresses: Address[]): Address[] {
  return addresses.filter((node, at) => addresses.findIndex(({ url }) => url === node.url) === at)
}

/**
 * The nodes that a client knows, and which of them it uses.
 *
 * To spread, each client draws a lot for each node, and prefers the lowest in its zone. It keeps the lots by the nodes' ids, so it
 * returns to its node after a restart. Messages have no order across nodes, so a node that is found after the first publish comes
 * behind the others.
 */
export class Nodes {
  readonly first: Address
  readonly current: Record<Traffic, Address>
  readonly zone?: string
  /** Undefined until the first address turns out to be one node, on another host. */
  spread?: boolean
  named: Address[] = []
  /** The configured nodes and the named ones that have responded, the best first. The others may be out of this host's reach. */
  all: Address[]
  hasPublished = false
  readonly configured: Address[]
  private readonly asideUntil = new Map<string, number>()
  private readonly entrances = new Map<string, Entrance>()
  private readonly lots = new Map<string | undefined, number>()

  constructor(list: string, { zone, spread }: { zone?: string; spread?: boolean }) {
    this.all = this.configured = distinct(list.split(/[\s,]+/).filter(Boolean).map(parse))
    if (!this.all[0]) throw new InvalidRequestError('nodes is empty: name a node, or leave it out to use BRUIT_NODE')
    this.first = this.all[0]
    this.current = { publish: this.first, other: this.first }
    this.zone = zone || undefined
    this.spread = spread
  }

  /** Whether the mesh may name a better node than the first. */
  get mayPreferOthers(): boolean {
    return (this.spread ?? !LOOPBACK.includes(this.first.host)) || this.zone !== undefined
  }

  /** `all` without those that are set aside. The first address never is. */
  get usable(): Address[] {
    return this.all.filter(({ url }) => (this.asideUntil.get(url) ?? 0) <= performance.now())
  }

  /** Notes that a node other than the first does not serve this host. */
  setAside({ url }: Address): void {
    for (const [other, until] of this.asideUntil) if (until <= performance.now()) this.asideUntil.delete(other)
    this.asideUntil.set(url, performance.now() + SET_ASIDE_FOR)
    for (const traffic of ['publish', 'other'] as const) {
      if (this.current[traffic].url === url) this.current[traffic] = this.usable[0]!
    }
  }

  /** Its place in `all`, or -1. */
  placeOf({ url }: Address): number {
    return this.all.findIndex((node) => node.url === url)
  }

  /** The node for a call's next try. There is time for only three silent ones, so none should come twice. */
  nextAfter(traffic: Traffic, tried: ReadonlyMap<string, unknown>): Address {
    const current = this.current[traffic]
    if (tried.size === 0) return current

    const { usable: all, entrances } = this
    const place = all.findIndex(({ url }) => url === current.url)
    // If this host is cut off, each remote node would take a whole timeout.
    const local = all.slice(0, 1).filter(({ host }) => LOOPBACK.includes(host))
    const untried = [...local, ...all.slice(place), ...all.slice(0, place)].filter(({ url }) => !tried.has(url))
    // A node may be known both as configured and by its own address.
    const identity = (url: string) => entrances.get(url)?.id ?? url
    const failed = [...tried.keys()].map(identity)
    return untried.find(({ url }) => !failed.includes(identity(url))) ?? untried[0] ?? current
  }

  failed(traffic: Traffic, node: Address): void {
    // Many requests fail together, and only the first may move on, or they would skip healthy nodes.
    if (node.url !== this.current[traffic].url) return
    if (traffic === 'publish') {
      // Publishes have to move anyway, so nodes that have joined since get their share.
      for (const [id, lot] of this.lots) this.lots.set(id, lot % LATE)
      this.rank(this.all)
    }
    const { usable } = this
    this.current[traffic] = usable[(usable.findIndex(({ url }) => url === node.url) + 1) % usable.length]!
  }

  learn(from: Address, { node: own, others, reached }: Entrances): void {
    const { tls, via = from.host } = from
    if (from === this.first && reached === 'directly') this.spread ??= true
    // A load balancer may lead to another node next time, so it gets no lot.
    const isBalancer = this.configured.includes(from) && reached === 'indirectly'
    if (!this.entrances.has(from.url)) this.entrances.set(from.url, isBalancer ? { ...own, id: undefined } : own)

    const named = (isBalancer && this.spread ? [...others, own] : others).flatMap((entrance) => {
      const { id, host, http_port, https_port = 0 } = entrance
      const node = { ...address(tls, host, tls ? https_port : http_port, via), id, allowsClearText: this.first.allowsClearText }
      this.entrances.set(node.url, entrance)
      return node.port === 0 ? [] : [node]
    })
    // A node that is cut off names nobody, just when the others are needed.
    if (named.length > 0) this.named = named
    this.rank([...this.configured, ...this.named.filter((node) => this.placeOf(node) >= 0), ...Object.values(this.current)])
    const urls = [...this.all, ...this.named].map(({ url }) => url)
    for (const url of this.entrances.keys()) if (!urls.includes(url)) this.entrances.delete(url)
  }

  /** Notes that a named node has responded. */
  admit(node: Address): void {
    this.rank([...this.all, node])
  }

  private rank(nodes: Address[]): void {
    const { lots, configured } = this
    const idOf = ({ url }: Address) => this.entrances.get(url)?.id
    const ids = nodes.map(idOf)
    if (lots.size > LOTS_MAX) for (const id of lots.keys()) if (!ids.includes(id)) lots.delete(id)
    for (const id of ids) {
      // The first is for the configured node, which has had any publishes so far.
      if (id && !lots.has(id)) lots.set(id, Math.random() + (this.hasPublished && lots.size > 0 ? LATE : 0))
    }

    const distance = ({ url }: Address) => Number(this.zone !== undefined && this.entrances.get(url)?.zone !== this.zone)
    const place = (node: Address) => (!this.spread && configured.includes(node) ? configured.indexOf(node) : configured.length)
    const lot = (node: Address) => lots.get(idOf(node)) ?? 2 * LATE
    this.all = distinct(nodes).sort((a, b) => distance(a) - distance(b) || place(a) - place(b) || lot(a) - lot(b))
  }
}
