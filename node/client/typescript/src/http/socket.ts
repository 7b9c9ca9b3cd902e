// A connection that carries one request at a time, and the idle ones that all clients of the process share.

import type { Socket } from 'node:net'

import { nextTurn } from '../builtins.js'
import { after } from '../duration.js'
import { type Response, ResponseReader } from './response.js'

export interface Request {
  method: string
  /** Percent-encoded. */
  path: string
  /** Values are sent in UTF-8. In one that has control characters, all but printable ASCII becomes `?`. */
  headers: Record<string, string>
  body?: Uint8Array
  timeout: number
  /** Asked whenever the time is up. Resolves to how much longer to wait. */
  overtime?: () => Promise<number>
}

/** The request that is under way. */
interface Exchange {
  reader: ResponseReader
  /** The body, until the server asks for it. */
  withheld?: Uint8Array
  timer: NodeJS.Timeout
  resolve: (response: Response) => void
  reject: (error: unknown) => void
}

type Connect = () => Socket

/** Idle connections close before a proxy is likely to drop them. */
const IDLE_TIMEOUT = 30_000
/** For each destination. Each takes one of the node's places. */
const IDLE_MAX = 128
/** A node refuses too large a body early and hangs up, and the failed write would hide why. So it is asked first. */
const ASK_FIRST_BYTES = 256 * 1024
const CONTROL = /\p{Cc}/u
const UNPRINTABLE = /[^ -~]/g

const headerValue = (text: string) => (CONTROL.test(text) ? text.replace(UNPRINTABLE, '?') : text)

/** By destination. The last is taken first, so those that only a burst needed time out. */
const idle = new Map<string, HttpSocket[]>()

export class HttpSocket {
  private readonly socket: Socket
  private exchange?: Exchange

  /** An idle connection, or else a new one. `destination` has to name all that `connect` depends on. */
  static to(destination: string, connect: Connect): HttpSocket {
    return idle.get(destination)?.pop() ?? new HttpSocket(destination, connect)
  }

  private constructor(
    private readonly destination: string,
    connect: Connect,
  ) {
    this.socket = connect().setNoDelay().setKeepAlive(true, 1000).setTimeout(IDLE_TIMEOUT)
    // Not the option `onread`, which some versions of Bun and Deno lack.
    this.socket.on('data', (bytes: Buffer) => this.read(bytes))
    this.socket.on('timeout', () => this.exchange ?? this.close())
    this.socket.on('error', (error) => this.close(error))
    this.socket.on('close', () => this.close())
    this.socket.on('end', () => {
      const response = this.exchange?.reader.end()
      if (response) this.finish(response)
      else this.close()
    })
  }

  send(host: string, { method, path, headers, body, timeout, overtime }: Request): Promise<Response> {
    const withheld = body && body.length > ASK_FIRST_BYTES ? body : undefined
    let head = `${method} ${path} HTTP/1.1\r\nhost: ${host}\r\n`
    for (const name of Object.keys(headers)) head += `${name}: ${headerValue(headers[name]!)}\r\n`
    if (method !== 'GET') head += `content-length: ${body?.length ?? 0}\r\n`
    if (withheld) head += 'expect: 100-continue\r\n'
    head += '\r\n'
    this.socket.ref().write(body && !withheld ? Buffer.concat([Buffer.from(head), body]) : head)

    return new Promise((resolve, reject) => {
      const timer = after(Math.ceil(timeout), () => void this.giveUp(timeout, overtime)).unref()
      this.exchange = { reader: new ResponseReader(() => this.sendWithheld()), withheld, timer, resolve, reject }
    })
  }

  private sendWithheld(): void {
    if (!this.exchange?.withheld) return
    this.socket.write(this.exchange.withheld)
    this.exchange.withheld = undefined
  }

  private read(bytes: Buffer): void {
    // Such as a proxy's 408 on an idle connection.
    if (!this.exchange) return this.close()
    try {
      const response = this.exchange.reader.push(bytes)
      if (response) this.finish(response)
    } catch (error) {
      this.close(error)
    }
  }

  private finish(response: Response): void {
    const { timer, resolve, withheld } = this.exchange!
    this.exchange = undefined
    clearTimeout(timer)
    resolve(response)

    const others = idle.get(this.destination) ?? []
    const isWhollySent = !withheld && this.socket.writableLength === 0
    if (!response.keepsAlive || !isWhollySent || others.length >= IDLE_MAX) return this.close()
    this.socket.unref()
    others.push(this)
    idle.set(this.destination, others)
  }

  /** Timers run before I/O. After a handler has blocked the event loop, the response may be there, and unread. */
  private async giveUp(timeout: number, overtime: Request['overtime']): Promise<void> {
    const { exchange } = this
    // The first turn may be this one, in which another handler blocks. The second has read after that.
    await nextTurn()
    await nextTurn()
    const more = this.exchange === exchange && overtime ? await overtime() : 0
    if (!exchange || this.exchange !== exchange) return
    if (more <= 0) return this.close(new Error(`no response within ${Math.round(timeout)} ms`))
    exchange.timer = after(Math.ceil(more), () => void this.giveUp(timeout + more, overtime)).unref()
  }

  private close(why?: unknown): void {
    clearTimeout(this.exchange?.timer)
    this.exchange?.reject(why ?? Object.assign(new Error('socket hang up'), { code: 'ECONNRESET' }))
    this.exchange = undefined
    this.socket.destroy()

    const others = idle.get(this.destination)?.filter((other) => other !== this)
    if (others?.length) idle.set(this.destination, others)
    else idle.delete(this.destination)
  }
}
