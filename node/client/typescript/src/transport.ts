// One HTTP request to one node. This uses node:http, since fetch can neither take certificates nor half-close a connection.

import { readFileSync } from 'node:fs'
import http from 'node:http'
import https from 'node:https'
import { checkServerIdentity, createSecureContext } from 'node:tls'

import { after } from './duration.js'
import { InvalidRequestError, reason } from './errors.js'
import type { Address } from './nodes.js'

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
  /** Hangs up, but still reads a response that is already on its way. */
  hangUp?: AbortSignal
}

export interface Response {
  status: number
  headers: http.IncomingHttpHeaders
  text: string
}

/** Idle connections close before a proxy is likely to drop them, and keep no process alive. */
const POOL = { keepAlive: true, timeout: 30_000 }
const HANG_UP_TIMEOUT = 2000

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
    const { method, path, headers, body, timeout, hangUp } = request
    const agent = tls ? this.secure : this.plain
    const options: https.RequestOptions = { host, port, socketPath, method, path, headers, agent }
    if (tls && via) {
      // Nodes often share one certificate, for the name that leads to them all.
      options.checkServerIdentity = (name, cert) => checkServerIdentity(via, cert) && checkServerIdentity(name, cert)
    }

    return new Promise((resolve, reject) => {
      hangUp?.throwIfAborted()
      const outgoing = (tls ? https : http).request(options, (incoming) => {
        const chunks: Buffer[] = []
        incoming.on('error', reject).on('data', (chunk: Buffer) => chunks.push(chunk))
        incoming.on('end', () => {
          resolve({ status: incoming.statusCode!, headers: incoming.headers, text: Buffer.concat(chunks).toString() })
        })
      })
      // Timers run before I/O. After a handler has blocked the event loop, the response may be there, and unread.
      const giveUp = () => setImmediate(() => outgoing.destroy(new Error(`no response within ${Math.round(timeout)} ms`)))
      let timer = after(timeout, giveUp).unref()
      const halfClose = () => {
        clearTimeout(timer)
        timer = after(HANG_UP_TIMEOUT, giveUp).unref()
        if (outgoing.socket) outgoing.socket.end()
        else outgoing.destroy()
      }
      hangUp?.addEventListener('abort', halfClose)
      outgoing.on('error', reject).on('close', () => {
        clearTimeout(timer)
        hangUp?.removeEventListener('abort', halfClose)
      })
      outgoing.end(body)
    })
  }
}
