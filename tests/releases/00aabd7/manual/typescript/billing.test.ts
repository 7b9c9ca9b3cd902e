// billing.test.ts
import { Client } from 'bruit'
import { test } from 'bruit/vitest'
import { expect } from 'vitest'
import { bill, charged } from './billing.js'

test('an order is charged once', async ({ bruitNode }) => {
  await new Client().publish('orders', { total: 42 })
  await bruitNode.crash()
  await bruitNode.drain(bill, { twice: true })
  expect([...charged.values()]).toEqual([42])
})

test('a bad order is put aside', async ({ bruitNode }) => {
  await new Client().publish('orders', {})
  await bruitNode.drain(bill)
  expect(await bruitNode.dead('orders/billing')).toMatchObject([{ error: 'no total' }])
})
