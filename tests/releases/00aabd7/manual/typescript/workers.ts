// workers.ts
import { AsyncLocalStorage } from 'node:async_hooks'
import { type Around, Retry, worker } from 'bruit'
import { bill } from './billing.js'

const tenant = new AsyncLocalStorage<string>()
const around: Around = (message, run) => tenant.run(message.headers.tenant, run)

const ship = worker('orders/shipping', { around }, async (message) => {
  const { ok, status } = await fetch(`${process.env.CARRIER}/parcels`, { method: 'POST', body: message.text() })
  if (status === 429) throw new Retry({ after: '30s', reason: `${tenant.getStore()} is over its limit` })
  if (!ok) throw new Error(`the carrier says ${status}`)
})

await Promise.all([bill.run(), ship.run()])
