// One HTTP request to one node.
//
// It is written to the socket directly. A request of node:http costs three times the CPU, and a worker makes one for each job. Also,
// tracers and mocks patch node:http and undici, and would take each idle pull for a request of the application.

import type { Socket } from 'node:net'
import type { ConnectionOptions, SecureContext } from 'node:tls'

import { crypto, fs, net, tls } from './builtins.js'
import { InvalidRequestError, reason } from './errors.js'
import type { Response } from './http/response.js'
import { HttpSocket, type Request } from './http/socket.js'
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

export class Transport {
  private readonly secureContext?: SecureContext
  /** Clients share a connection only if they trust the same authorities and show the same certificate. */
  private readonly identity: string = ''

  constructor({ caFile, certFile, keyFile = certFile }: TlsOptions) {
    try {
      const [ca, cert, key] = [caFile, certFile, keyFile].map((path) => (path ? fs.readFileSync(path) : undefined))
      if (!ca && !key) return
      this.secureContext = tls.createSecureContext({ ca, cert, key })
      this.identity = crypto.createHash('sha256').update([ca, cert, key].join('\0')).digest('base64')
    } catch (cause) {
      throw new InvalidRequestError(`cannot set up TLS: ${reason(cause)}. Check caFile, certFile and keyFile`, { cause })
    }
  }

  send(node: Address, request: Request): Promise<Response> {
    const destination = node.tls ? `${node.url} ${node.via ?? ''} ${this.identity}` : node.url
    return HttpSocket.to(destination, () => this.connect(node)).send(hostHeader(node), request)
  }

  private connect(node: Address): Socket {
    const { host, port, socketPath, via } = node
    if (socketPath) return net.connect({ path: socketPath })
    const plain = { host, port, lookup }
    if (!node.tls) return net.connect(plain)

    const options: ConnectionOptions = { ...plain, secureContext: this.secureContext, servername: net.isIP(host) ? undefined : host }
    // Nodes often share one certificate, for the name that leads to them all.
    if (via) options.checkServerIdentity = (name, cert) => tls.checkServerIdentity(via, cert) && tls.checkServerIdentity(name, cert)
    return tls.connect(options)
  }
}

/** Proxies route by it, and some know a name only without its usual port. */
function hostHeader(node: Address): string {
  const name = node.host.includes(':') ? `[${node.host}]` : node.host
  return node.port === (node.tls ? 443 : 80) ? name : `${name}:${node.port}`
}
