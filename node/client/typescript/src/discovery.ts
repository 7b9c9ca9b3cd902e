// Asks the mesh for its nodes, finds out which are in reach, and leads a client back to its best one.

import { atMost } from './duration.js'
import type { Address, Entrances, Nodes, Traffic } from './nodes.js'

/** Resolves to the body of a response with the status 200, and otherwise to nothing. */
type Get = (node: Address, path: string) => Promise<string | undefined>

const REFRESH_EVERY = 10_000
/** How long a call waits for named nodes that stay silent. */
const PROBE_WAIT = 500

export class Discovery {
  private readonly nodes: Nodes
  private readonly get: Get
  private readonly isOn: boolean
  private first?: Promise<void>
  private search?: Promise<void>
  private refreshedAt = 0

  constructor(nodes: Nodes, isOn: boolean, get: Get) {
    this.nodes = nodes
    this.isOn = isOn
    this.get = get
  }

  /** Lets the first publish go to the same node as the later ones. */
  async beforeCall(): Promise<void> {
    this.first ??= this.refresh(this.nodes.first)
    if (this.nodes.mayPreferOthers) await this.first
  }

  /** The first call waits until the other nodes are known, so that the second can fail over. */
  async afterSuccess(node: Address): Promise<void> {
    await this.first
    if (performance.now() - this.refreshedAt > REFRESH_EVERY) void this.refresh(node)
  }

  /** Looks for other nodes to go to. */
  async searchBeyond(node: Address, timeout: number): Promise<void> {
    const search = async () => {
      // A full node still names the others.
      if (this.nodes.named.length === 0) await this.learn(node)
      await this.probeNamed()
      this.search = undefined
    }
    await atMost(Math.min(timeout, PROBE_WAIT), (this.search ??= search()))
  }

  afterFailure(traffic: Traffic, node: Address): void {
    this.nodes.failed(traffic, node)
    if (this.nodes.current[traffic] !== node) void this.learn(this.nodes.current[traffic])
    // A full node is ready, and must not get the next call right away.
    this.refreshedAt = performance.now()
  }

  private async refresh(node: Address): Promise<void> {
    const { nodes } = this
    this.refreshedAt = performance.now()
    await this.learn(node)
    if (nodes.spread || nodes.zone) await atMost(PROBE_WAIT, this.probeNamed())
    await Promise.all([this.moveToBest('publish'), this.moveToBest('other')])
  }

  private async moveToBest(traffic: Traffic): Promise<void> {
    const { nodes } = this
    for (const better of nodes.all.slice(0, nodes.placeOf(nodes.current[traffic]))) {
      if (!nodes.usable.includes(better) || (await this.get(better, '/health/ready')) === undefined) continue
      nodes.current[traffic] = better
      return
    }
  }

  private async learn(node: Address): Promise<void> {
    if (!this.isOn) return
    const { zone } = this.nodes
    const text = await this.get(node, `/mesh/entrances?tls=${node.tls}${zone ? `&zone=${encodeURIComponent(zone)}` : ''}`)
    try {
      // A sidecar names no nodes.
      if (text) this.nodes.learn(node, JSON.parse(text) as Entrances)
    } catch {
      // That is no node, which the call itself reports.
    }
  }

  /** Tries them all at once. Behind a load balancer, they may all be silent. */
  private async probeNamed(): Promise<void> {
    const { nodes } = this
    const probe = async (node: Address) => {
      if (nodes.placeOf(node) < 0 && (await this.get(node, '/health/live')) !== undefined) nodes.admit(node)
    }
    await Promise.all(nodes.named.map(probe))
  }
}
