import { isIPv6 } from 'node:net'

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
}

/** The response of `/mesh/entrances`. */
export interface Entrances {
  others: { id?: string; host: string; http_port: number; https_port?: number }[]
}

const FORM = /^(?:(https?):\/\/)?(?:\[([\da-f:.]+)\]|([\w.-]*))(?::(\d+))?\/?$/i

function address(tls: boolean, host: string, port: number, via?: string): Address {
  return { url: `${tls ? 'https' : 'http'}://${isIPv6(host) ? `[${host}]` : host}:${port}`, tls, host, port, via }
}

function parse(text: string): Address {
  if (/^\.*\//.test(text)) return { url: text, tls: false, host: 'localhost', port: 80, socketPath: text }
  const [whole, scheme, ipv6, name, port] = FORM.exec(isIPv6(text) ? `[${text}]` : text) ?? []
  if (!whole || Number(port) > 65535) {
    throw new InvalidRequestError(`'${text}' is not a node's address: write HOST:4151 or https://HOST:4152`)
  }
  const tls = scheme?.toLowerCase() === 'https'
  return address(tls, ipv6 || name || '127.0.0.1', Number(port ?? (tls ? 4152 : 4151)))
}

function distinct(addresses: Address[]): Address[] {
  return addresses.filter((node, at) => addresses.findIndex(({ url }) => url === node.url) === at)
}

/** The nodes that a client knows. It uses one at a time, and prefers the first. */
export class Nodes {
  readonly first: Address
  current: Address
  all: Address[]
  private readonly configured: Address[]

  constructor(list: string) {
    this.all = this.configured = distinct(list.split(/[\s,]+/).filter(Boolean).map(parse))
    if (!this.all[0]) throw new InvalidRequestError('nodes is empty: name a node, or leave it out to use BRUIT_NODE')
    this.current = this.first = this.all[0]
  }

  failed({ url }: Address): void {
    // Many requests fail together, and only the first may move on, or they would skip healthy nodes.
    if (url !== this.current.url) return
    this.current = this.all[(this.all.findIndex((node) => node.url === url) + 1) % this.all.length]!
  }

  /** The configured nodes always stay: those that a node names may be out of this host's reach. */
  learn(from: Address, { others }: Entrances): void {
    const { tls, via = from.host } = from
    const named = others.map(({ id, host, http_port, https_port = 0 }) => ({ ...address(tls, host, tls ? https_port : http_port, via), id }))
    this.all = distinct([...this.configured, from, ...named.filter(({ port }) => port !== 0)])
  }
}
