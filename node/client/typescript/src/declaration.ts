// A worker's policies. It declares them at its start, and again after its queue was deleted with its defaults.

import type { Connection } from './connection.js'
import { reason, UnavailableError } from './errors.js'
import { type Queue, reported } from './queue.js'

export class Declaration {
  /** For each pull. After a later deletion than they name, it takes nothing, and responds with that one. */
  headers: Record<string, string> = {}
  private readonly name: string

  constructor(
    private readonly connection: Connection,
    private readonly queue: Queue,
    private readonly policies: Record<string, string>,
    private readonly stopping: AbortSignal,
  ) {
    this.name = `${queue.topic}/${queue.channel}`
  }

  /** Declaring needs the permission `manage`, so a worker without policies leaves it to a pull to create the channel. */
  async start(): Promise<void> {
    if (Object.keys(this.policies).length === 0) return
    await this.send()
    this.headers = { 'bruit-last-deletion': '0' }
  }

  async repeatAfter(deletion: string): Promise<void> {
    try {
      await this.send()
    } catch (error) {
      if (error instanceof UnavailableError || this.stopping.aborted) throw error
      console.warn(`bruit: ${this.name}: the queue was deleted, and comes back without this worker's policies: ${reason(error)}`)
    }
    this.headers = { 'bruit-last-deletion': deletion }
  }

  private async send(): Promise<void> {
    reported(this.name, await this.connection.call('/declare', { ...this.policies, ...this.queue }, { signal: this.stopping }))
  }
}
