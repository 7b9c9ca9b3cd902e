import { type Duration, milliseconds } from './duration.js'
import { InvalidRequestError } from './errors.js'

export interface RetryOptions {
  /** When the message comes again. By default after the channel's backoff, or after a second if this uses no attempt. */
  after?: Duration
  reason?: string
  /** Whether this uses one of the message's attempts. True by default. */
  count?: boolean
  cause?: unknown
}

/** Throw this in a handler to have the message delivered again at a time of your choice. */
export class Retry extends Error {
  override name = 'Retry'
  /** In milliseconds. */
  readonly after?: number
  readonly count: boolean

  constructor(options: RetryOptions = {}) {
    const { after, reason, count = true, cause, ...rest } = options
    super(reason, cause === undefined ? undefined : { cause })
    if (typeof options !== 'object' || Object.keys(rest).length > 0 || after === Infinity) {
      throw new InvalidRequestError("Retry takes reason, count, cause and a finite after: write new Retry({ after: '30s' })")
    }
    // The backoff goes by attempts, and without any delay the job would spin.
    const delay = after ?? (count ? undefined : '1s')
    this.after = delay === undefined ? undefined : milliseconds('after', delay)
    this.count = count
  }
}
