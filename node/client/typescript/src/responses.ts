// Whether a response is a node's, and which error it stands for.

import { type BruitError, InvalidMessageError, InvalidRequestError, PermissionDeniedError, QueueFullError } from './errors.js'
import type { Response } from './http/response.js'
import type { Address } from './nodes.js'
import { ofSentence, type Refusal } from './sentences.js'

/** How much of a proxy's page is quoted. */
const QUOTE_MAX = 200
/** By endpoint, the fields of which a node's response has at least one. */
const OWN_FIELDS: Record<string, string[]> = {
  '/publish': ['id', 'duplicate', 'routed'],
  '/publish/batch': ['messages'],
  '/pull': ['messages'],
  '/read': ['position'],
  '/declare': ['changed'],
}
const MARKS = ['x-nsq-content-type', 'x-bruit-error']

/** A node cannot serve the request now, and has said why. */
export class NodeUnavailable extends Error {
  declare cause: Refusal
}

/** Something else has refused in a node's place. The caller gets the cause if no other address does better. */
export class ProxyRefusal extends Error {
  declare cause: BruitError
}

/** A node does not take the token. The caller gets the cause unless another one does. */
export class TokenRefusal extends Error {
  declare cause: BruitError
}

/** Throws a `BruitError` if every node would refuse the request, and any other error if it is worth another attempt. */
export function interpret(node: Address, endpoint: string, response: Response): unknown {
  const { status, text } = response
  const document = parsed(text)
  const isOfNode = isFromNode(endpoint, response, document)
  if (status === 200) {
    if (!isOfNode) throw new Error('what responds there is not bruit')
    return document
  }

  const said = saidIn(response, document)
  const refusal = isOfNode ? refusalOf(response, String(document?.message)) : undefined
  if (refusal?.code === 'full') {
    throw Object.assign(new QueueFullError(`${said}. Publish again later, add workers, or raise max-depth`), refusal)
  }
  if (status >= 500 || status === 408 || status === 429) {
    throw refusal ? new NodeUnavailable(`${status} ${said}`, { cause: refusal }) : new Error(`${status} ${said}`)
  }

  const error = Object.assign(finalError(node, status, said, refusal?.code), refusal)
  if (isOfNode && status === 401) throw new TokenRefusal(said, { cause: error })
  // After a 413 the caller has to send less, wherever it goes.
  throw isOfNode || status === 413 ? error : new ProxyRefusal(`${status} ${said}`, { cause: error })
}

/** Why a node does not serve this host, if it says so. One that has tokens only asks for the missing one. */
export function hostRefusal(response: Response, isAnonymous: boolean): string | undefined {
  const document = parsed(response.text)
  const isUntrusted = response.status === 403 && refusalOf(response, String(document?.message)).code === 'untrusted'
  return isUntrusted || (response.status === 401 && isAnonymous) ? `${response.status} ${saidIn(response, document)}` : undefined
}

function saidIn(response: Response, document?: { message?: string }): string {
  return [document?.message ?? summary(response), response.headers.get('x-bruit-hint')].filter(Boolean).join(': ')
}

function finalError(node: Address, status: number, said: string, code?: string): BruitError {
  if (status === 413) return new InvalidMessageError(`too large: ${said}. Publish less at a time`)
  if (code === 'untrusted') return new PermissionDeniedError(`${node.url} does not serve this host: ${said}`)
  if (status === 401 || status === 403) {
    const advice = "Check token, tokenFile or BRUIT_TOKEN. Behind a sidecar, only the sidecar's token counts: check its --token-file"
    return new PermissionDeniedError(`${node.url} denies access: ${said}. ${advice}`)
  }
  return new InvalidRequestError(`${node.url} refuses the request with ${status}: ${said}`)
}

function isFromNode(endpoint: string, { status, headers }: Response, document: unknown): boolean {
  if (!document || typeof document !== 'object' || Array.isArray(document)) return false
  const fields = Object.keys(document)
  if (status === 200) {
    // Another service may respond to everything with 200, and the message would be lost. A sidecar's buffer has no id to give.
    const hasOwnField = OWN_FIELDS[endpoint]?.some((field) => field in document) ?? true
    return hasOwnField || (endpoint === '/publish' && fields.length === 0)
  }
  if (MARKS.some((mark) => headers.has(mark))) return true

  // A proxy may strip headers that it does not know. Gateways write such JSON too, but rarely with this type.
  const hasType = /^(application\/json; *charset=utf-8)?$/i.test(headers.get('content-type') ?? '')
  return hasType && fields.filter((field) => field !== 'https_port').join() === 'message'
}

function refusalOf({ status, headers }: Response, message: string): Refusal {
  const code = headers.get('x-bruit-error')
  if (!code) return ofSentence(status, message)
  const number = (name: string) => (/^\d+$/.test(headers.get(name) ?? '') ? Number(headers.get(name)) : undefined)
  return { code, index: number('x-bruit-error-index'), limit: number('x-bruit-error-limit') }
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
