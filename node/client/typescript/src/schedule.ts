// The times of a cron expression in a time zone.

import type * as Croner from 'croner'

import { InvalidRequestError, reason } from './errors.js'

export class Schedule {
  private readonly cron: Croner.Cron

  constructor(expression: string, zone = 'UTC') {
    try {
      new Intl.DateTimeFormat('en', { timeZone: zone })
    } catch (cause) {
      throw new InvalidRequestError(`zone is '${zone}': write a name such as 'Europe/Berlin'`, { cause })
    }

    // eslint-disable-next-line @typescript-eslint/no-require-imports -- Most programs have no schedule, and need not load this.
    const { Cron } = require('croner') as typeof Croner
    try {
      const fields = expression.trim().split(/\s+/)
      // The library also takes a year or a date, and such a schedule ends.
      if (fields.length > 6 || expression.includes(':')) throw new Error('it does not recur')
      // The rules of Debian's cron, which the Python client has too.
      const domAndDow = [fields.at(-3), fields.at(-1)].some((field) => field?.startsWith('*'))
      this.cron = new Cron(fields.join(' '), { timezone: zone, domAndDow, fixedTimeRule: 'no-wildcard', sloppyRanges: true })
      if (this.nextAfter(Date.now()) === Infinity) throw new Error('it never matches')
    } catch (cause) {
      const advice = "write minute, hour, day, month and weekday, such as '0 3 * * *'"
      throw new InvalidRequestError(`cron is '${expression}' (${reason(cause)}): ${advice}`, { cause })
    }
  }

  /** Times are milliseconds since 1970. */
  nextAfter(time: number): number {
    return this.cron.nextRun(new Date(time))?.getTime() ?? Infinity
  }

  has(time: number): boolean {
    return this.nextAfter(time - 1000) === time
  }
}
