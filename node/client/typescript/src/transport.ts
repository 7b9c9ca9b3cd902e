// One HTTP request to one node. This uses node:http, since fetch takes neither certificates nor a Unix socket.

import { readFileSync } from 'node:fs'
import http from 'node:http'
import https from 'node:https'
import { checkServerIdentity, createSecureContext } from 'node:tls'

import { after } from './duration.js'
import { InvalidRequestError, reason } from './errors.js'
import type { Address } from './nodes.js'
import { lookup } from './resolver.js'

export interface TlsOptions {
  /** The authorities to trust, in PEM. By default those of Node.js, with `NODE_EXTRA_CA_CERTS`. */
  caFile?: string
  /** A client certificate, in PEM. */
  certFile?: string
  /** Its key, unless that is in the same file. */
  keyFile?: string
}

export interface Request {
  method: string
  path: string
  headers: Record<string, string>
  body?: Uint8Array
  timeout: number
}

export interface Response {
  status: number
  headers: http.IncomingHttpHeaders
  text: string
}

/** Idle connections close before a proxy is likely to drop them, and keep no process alive. */
const POOL = { keepAlive: true, timeout: 30_000 }
/** A node refuses too large a body early and hangs up, and the failed write would hide why. So it is asked first. */
const ASK_FIRST_BYTES = 256 * 1024

export class Transport {
  private readonly plain = new http.Agent(POOL)
  private readonly secure: https.Agent

  constructor({ caFile, certFile, keyFile = certFile }: TlsOptions) {
    try {
      const [ca, cert, key] = [caFile, certFile, keyFile].map((path) => (path ? readFileSync(path) : undefined))
      this.secure = new https.Agent({ ...POOL, secureContext: (ca ?? key) && createSecureContext({ ca, cert, key }) })
    } catch (cause) {
      throw new InvalidRequestError(`cannot set up TLS: ${reason(cause)}. Check caFile, certFile and keyFile`, { cause })
    }
  }

  send({ tls, host, port, socketPath, via }: Address, request: Request): Promise<Response> {
    const { method, path, headers, body, timeout } = request
    const agent = tls ? this.secure : this.plain
    const options: https.RequestOptions = { host, port, socketPath, method, path, headers, agent, lookup }
    const asksFirst = body !== undefined && body.length > ASK_FIRST_BYTES
    if (asksFirst) options.headers = { ...headers, expect: '100-continue', 'content-length': body.length }
    if (tls && via) {
      // Nodes often share one certificate, for the name that leads to them all.
      options.checkServerIdentity = (name, cert) => checkServerIdentity(via, cert) && checkServerIdentity(name, cert)
    }

    return new Promise((resolve, reject) => {
      const outgoing = (tls ? https : http).request(options, (incoming) => {
        const chunks: Buffer[] = []
        incoming.on('error', reject).on('data', (chunk: Buffer) => chunks.push(chunk))
        incoming.on('end', () => {
          resolve({ status: incoming.statusCode!, headers: incoming.headers, text: Buffer.concat(chunks).toString() })
          if (!outgoing.writableEnded) outgoing.destroy()
        })
      })
      // Timers run before I/O. After a handler has blocked the event loop, the response may be there, and unread.
      const giveUp = () => setImmediate(() => outgoing.destroy(new Error(`no response within ${Math.round(timeout)} ms`)))
      const timer = after(timeout, giveUp).unref()
      outgoing.on('error', reject).on('close', () => clearTimeout(timer))
      // A write that fails after the response has no listener of Node.js's own, and would end the process.
      outgoing.on('socket', (socket) => outgoing.reusedSocket || socket.on('error', ignore))
      if (asksFirst) outgoing.once('continue', () => outgoing.end(body))
      else outgoing.end(body)
    })
  }
}

function ignore(): void {}
