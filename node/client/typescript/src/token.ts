import { fs } from './builtins.js'
import { atMost } from './duration.js'
import { PermissionDeniedError, reason, UnavailableError } from './errors.js'

export type TokenSource = string | (() => string | Promise<string>)

const FRESH_FOR = 60_000

/** A bearer token that may be replaced while the program runs. */
export class Token {
  /** A promise while it is being read. */
  private value?: string | Promise<string>
  private readAt = 0

  constructor(private readonly source: TokenSource) {}

  static inFile(path: string): Token {
    return new Token(() => fs.promises.readFile(path, 'utf8'))
  }

  /** `deadline` is by `performance.now()`. A read that misses it goes on, for later calls. */
  current(deadline: number): string | Promise<string> {
    if (this.value === undefined || performance.now() - this.readAt >= FRESH_FOR) return this.renew(deadline)
    return typeof this.value === 'string' ? this.value : before(deadline, this.value)
  }

  renew(deadline: number): Promise<string> {
    const reading: Promise<string> = this.read().then(
      (token) => {
        if (this.value === reading) this.value = token
        return token
      },
      (cause: unknown) => {
        this.value = undefined
        throw new PermissionDeniedError(`cannot get the token: ${reason(cause)}. Check token or tokenFile`, { cause })
      },
    )
    this.value = reading
    this.readAt = performance.now()
    return before(deadline, reading)
  }

  private async read(): Promise<string> {
    const token = (typeof this.source === 'string' ? this.source : await this.source()).trim()
    if (/[^ -~]/.test(token)) throw new Error('it is not one line of ASCII')
    return token
  }
}

async function before(deadline: number, reading: Promise<string>): Promise<string> {
  const token = await atMost(deadline - performance.now(), reading)
  if (token === undefined) throw new UnavailableError('the token did not come in time. Check token or tokenFile, or raise timeout')
  return token
}
