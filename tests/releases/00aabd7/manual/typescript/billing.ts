// billing.ts
import { Reject, worker } from 'bruit'

export const charged = new Map<string, number>() // stands for a table with a unique key

export const bill = worker<{ total?: number }>('orders/billing', { concurrency: 4, maxAttempts: 3 }, async (message) => {
  const { total } = message.json()
  if (total === undefined) throw new Reject('no total')
  charged.set(message.key, total)
})
