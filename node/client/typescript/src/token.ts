import { readFile } from 'node:fs/promises'

import { PermissionDeniedError, reason } from './errors.js'

export type TokenSource = string | (() => string | Promise<string>)

const FRESH_FOR = 60_000

/** A bearer token that may be replaced while the program runs. */
export class Token {
  private value?: Promise<string>
  private readAt = 0

  constructor(private readonly source: TokenSource) {}

  static inFile(path: string): Token {
    return new Token(() => readFile(path, 'utf8'))
  }

  current(): Promise<string> {
    return this.value && performance.now() - this.readAt < FRESH_FOR ? this.value : this.renew()
  }

  renew(): Promise<string> {
    this.readAt = performance.now()
    this.value = this.read().catch((cause: unknown) => {
      this.value = undefined
      throw new PermissionDeniedError(`cannot get the token: ${reason(cause)}. Check token or tokenFile`, { cause })
    })
    return this.value
  }

  private async read(): Promise<string> {
    const token = (typeof this.source === 'string' ? this.source : await this.source()).trim()
    if (/[^ -~]/.test(token)) throw new Error('it is not one line of ASCII')
    return token
  }
}
