// shop.ts
import { Client } from 'bruit'

const client = new Client()
await client.declare('orders', { home: 'one', dedupe: '5m by header:idempotency-key' })
await client.declare('orders/billing', { backoff: '1s 10m' })

await client.publish('orders', { total: 42 }, { key: 'order-17', headers: { tenant: 'north' } })
await client.publishMany('orders', [{ id: 18, total: 1 }, { id: 19, total: 2 }], ({ id }) => ({ key: `order-${id}` }))
await client.publish('reminders', 'call back', { delay: '1h30m' })
await client.publish('reminders', 'renew', { at: new Date(Date.now() + 30 * 86_400_000) })
