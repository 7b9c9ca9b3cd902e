// Reads an HTTP/1.1 response (RFC 9112), from a node or from a proxy in front of it.

export interface Response {
  status: number
  /** Names are in lower case. */
  headers: Map<string, string>
  text: string
  /** Whether the connection can take another request. */
  keepsAlive: boolean
}

/** Yields whenever it needs more bytes. */
type Reading<T> = Generator<void, T>

const HEAD_BYTES_MAX = 64 * 1024
/** Just below the longest string of V8. */
const BODY_BYTES_MAX = 500 * 1024 * 1024
const STATUS_LINE = /^HTTP\/1\.([01]) (\d{3})(?: |$)/
/** The first byte of what a TLS server responds to plain text. */
const TLS_ALERT = 0x15
const NOTHING: Buffer = Buffer.alloc(0)

export class ResponseReader {
  private unread = NOTHING
  private hasEnded = false
  private readonly body: Buffer[] = []
  private bodyBytes = 0
  private readonly reading = this.response()

  /** `onContinue` is called if the server asks for the request's body. */
  constructor(private readonly onContinue: () => void) {}

  /** Returns the response once it is whole. Throws if it is malformed. */
  push(bytes: Buffer): Response | void {
    this.unread = this.unread.length === 0 ? bytes : Buffer.concat([this.unread, bytes])
    return this.reading.next().value
  }

  /** The server has hung up, which completes only a response without a length. */
  end(): Response | void {
    this.hasEnded = true
    return this.reading.next().value
  }

  private *response(): Reading<Response> {
    if (this.unread[0] === TLS_ALERT) throw new Error('that port speaks TLS, so write https://')
    let response: Response
    do {
      response = parseHead(yield* this.textUntil('\r\n\r\n'))
      if (response.status === 100) this.onContinue()
    } while (response.status < 200)

    const { status, headers } = response
    const length = status === 204 || status === 304 ? '0' : headers.get('content-length')
    if (headers.has('transfer-encoding')) yield* this.chunks()
    else if (length !== undefined) yield* this.bytes(parseLength(length))
    else yield* this.bytesUntilEnd()

    response.text = (this.body.length === 1 ? this.body[0]! : Buffer.concat(this.body)).toString()
    // What follows a response must not pass for the next one.
    response.keepsAlive &&= !this.hasEnded && this.unread.length === 0
    return response
  }

  private *chunks(): Reading<void> {
    for (;;) {
      const [size] = (yield* this.textUntil('\r\n')).split(';')
      const length = parseLength(`0x${size}`)
      if (length === 0) break
      yield* this.bytes(length)
      if ((yield* this.textUntil('\r\n')) !== '') throw new Error('a chunk of the response is longer than it says')
    }
    // Trailers.
    while ((yield* this.textUntil('\r\n')) !== '');
  }

  private *textUntil(mark: string): Reading<string> {
    let end
    while ((end = this.unread.indexOf(mark)) < 0) {
      if (this.unread.length > HEAD_BYTES_MAX) throw new Error('the head of the response is too large')
      yield
    }
    const text = this.unread.toString('latin1', 0, end)
    this.unread = this.unread.subarray(end + mark.length)
    return text
  }

  private *bytes(count: number): Reading<void> {
    while ((count -= this.take(count)) > 0) yield
  }

  private *bytesUntilEnd(): Reading<void> {
    while (!this.hasEnded) {
      this.take(Infinity)
      yield
    }
  }

  /** Moves up to `most` bytes to the body, and returns their number. */
  private take(most: number): number {
    const part = this.unread.subarray(0, most)
    this.unread = this.unread.subarray(part.length)
    this.body.push(part)
    this.bodyBytes += part.length
    if (this.bodyBytes > BODY_BYTES_MAX) throw new Error('the response is too large')
    return part.length
  }
}

function parseHead(head: string): Response {
  const lines = head.split('\r\n')
  const start = STATUS_LINE.exec(lines.shift()!)
  if (!start) throw new Error('the response is not HTTP')

  const headers = new Map<string, string>()
  for (const line of lines) {
    const colon = line.indexOf(':')
    if (colon < 1) throw new Error('a header of the response is malformed')
    headers.set(line.slice(0, colon).toLowerCase(), line.slice(colon + 1).trim())
  }
  const keepsAlive = start[1] === '1' && !/close/i.test(headers.get('connection') ?? '')
  return { status: Number(start[2]), headers, text: '', keepsAlive }
}

function parseLength(text: string): number {
  const length = Number(text || NaN)
  if (!Number.isSafeInteger(length) || length < 0) throw new Error('a length in the response is malformed')
  return length
}
