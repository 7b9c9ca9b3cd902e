// What a failed step of a worker's start leads to, with and without `failFast`.

import { sleep } from './builtins.js'
import { PermissionDeniedError, UnavailableError } from './errors.js'

/** How long a stop waits for the response to a try. */
export const START_GRACE = 1000
const FIRST_PAUSE = 1000
const LONGEST_PAUSE = 5000
const REPORT_PAUSE = 60_000

export async function tryOnce<T>(step: () => Promise<T>): Promise<T> {
  try {
    return await step()
  } catch (error) {
    throw advised(error, 'With failFast: false, the worker starts anyway and keeps trying')
  }
}

/** Throws only after a stop. No refusal is final: a token may be renewed, and a 404 may be a proxy's. */
export async function keepTrying<T>(step: () => Promise<T>, signal: AbortSignal, report: (error: unknown) => void): Promise<T> {
  let reportAt = -Infinity
  for (let pause = FIRST_PAUSE; ; pause = Math.min(2 * pause, LONGEST_PAUSE)) {
    signal.throwIfAborted()
    try {
      return await step()
    } catch (error) {
      if (performance.now() >= reportAt && !signal.aborted) {
        report(advised(error, 'The worker cannot start yet, and will keep trying'))
        reportAt = performance.now() + REPORT_PAUSE
      }
    }
    await sleep(pause, undefined, { signal })
  }
}

/** A new error, since an uncaught one prints its stack, which keeps the first message. */
function advised(error: unknown, advice: string): unknown {
  for (const Kind of [UnavailableError, PermissionDeniedError]) {
    if (error instanceof Kind) return new Kind(`${error.message}. ${advice}`, 'cause' in error ? { cause: error.cause } : {})
  }
  return error
}
