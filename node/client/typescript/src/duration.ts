import { InvalidRequestError } from './errors.js'

/** Milliseconds, or a text such as `'30s'`, `'1h30m'` or `'7d'`. */
export type Duration = number | string

const UNITS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }
const PART = /(\d+(?:\.\d+)?)(ms|s|m|h|d)/g
/** Node.js fires a longer timer at once. */
const TIMER_MAX = 2 ** 31 - 1

/** The value of the option `name`, in whole milliseconds. */
export function milliseconds(name: string, duration: Duration, least = 0): number {
  let total = typeof duration === 'number' ? duration : NaN
  if (typeof duration === 'string' && duration !== '' && duration.replace(PART, '') === '') {
    total = [...duration.matchAll(PART)].reduce((sum, [, count, unit]) => sum + Number(count) * UNITS[unit!]!, 0)
  }
  if (!(total >= least)) {
    throw new InvalidRequestError(`${name} is '${duration}': write at least ${least} milliseconds, or a text such as '30s'`)
  }
  return Math.ceil(total)
}

/** `setTimeout` for a time that the user chose, which may be `Infinity`. */
export function after(time: number, action: () => void): NodeJS.Timeout {
  return setTimeout(action, Math.min(time, TIMER_MAX))
}

/** Waits until `work` has ended or `time` is over, and lets the work go on. */
export async function atMost<T>(time: number, work: Promise<T>): Promise<T | void> {
  let timer: ReturnType<typeof after> | undefined
  try {
    return await Promise.race([work, new Promise<void>((resolve) => (timer = after(Math.max(time, 0), resolve)))])
  } finally {
    clearTimeout(timer)
  }
}
