import { Client, Reject, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { afterEach, expect, vi } from 'vitest'

import { folder, QUEUE, received, started, startNode } from './stage.mjs'

afterEach(() => void vi.unstubAllEnvs())

test('a client from before the test uses its node, and a worker is drained there', async () => {
  const developers = await startNode()
  const client = new Client()
  vi.stubEnv('BRUIT_MAX_MSG_SIZE', '1')
  const node = await startNode()
  await client.publish('orders', 'for the test')
  const handler = vi.fn()
  await node.drain(worker(QUEUE, { client: developers.client }, handler))
  expect(handler).toHaveBeenCalledOnce()
  expect(await received(developers)).toEqual([])
  await node.stop()
  expect(process.env.BRUIT_NODE).toBe(developers.address)
})

test('twice repeats what was finished, also after a crash', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', ['a', 'bad', 'b'])
  await bruitNode.crash()
  const seen: string[] = []
  const bill = worker(QUEUE, (message) => {
    seen.push(message.text())
    if (message.text() === 'bad') throw new Reject('it is bad')
  })
  await bruitNode.drain(bill, { twice: true })
  expect(seen).toEqual(['a', 'bad', 'b', 'a', 'b'])
  expect(await bruitNode.dead(QUEUE)).toMatchObject([{ error: 'it is bad' }])
})

test('a handler may crash the node', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', ['a', 'b'])
  const seen = new Set()
  await bruitNode.drain(worker(QUEUE, (message) => !seen.has(message.key) && seen.add(message.key) && bruitNode.crash()))
  expect(seen.size).toBe(2)
})

test('retries come at once, and scheduled messages when they are promoted', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 'promoted', { delay: '1d' })
  await bruitNode.promote()
  await bruitNode.client.publish('orders', 'later', { at: new Date(Date.now() + 86_400_000) })
  const seen: string[] = []
  const bill = worker(QUEUE, { backoff: '1h' }, (message) => {
    if (seen.push(message.text()) === 1) throw new Error('not yet')
  })
  await bruitNode.drain(bill)
  expect(seen).toEqual(['promoted', 'promoted'])
  await bruitNode.promote(QUEUE)
  await bruitNode.drain(bill, { twice: true })
  expect(seen.slice(2)).toEqual(['later', 'later'])
})

test('a retry is not overlooked among many scheduled messages', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', Array(1000).fill('x'.repeat(3000)), { delay: '30m' })
  await bruitNode.client.publish('orders', 'not JSON')
  await bruitNode.drain(worker(QUEUE, { maxAttempts: 20, backoff: '1h' }, (message) => message.json()))
  expect(await bruitNode.dead(QUEUE)).toHaveLength(1)
})

test('a queue that cannot become empty says why', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  await expect(bruitNode.drain(worker(QUEUE, () => new Promise(() => {})), { timeout: 50 })).rejects.toThrow('hang')
  await expect(bruitNode.drain(worker(QUEUE, () => Promise.reject(new Error('no database'))))).rejects.toThrow('no database')
})

test('dead letters are found for a long name, and not missed for a wrong one', async ({ bruitNode }) => {
  const long = `orders/${'c'.repeat(64)}`
  await bruitNode.client.publish('orders', 1)
  expect(await received(bruitNode)).toHaveLength(1)
  await bruitNode.drain(worker(long, () => Promise.reject(new Reject())))
  expect(await bruitNode.dead(long)).toHaveLength(1)
  expect(await bruitNode.dead(QUEUE)).toEqual([])
  await expect(bruitNode.dead('orders/biling')).rejects.toThrow('does not exist')
})

test('a node that cannot start says why', async () => {
  await expect(startNode('--no-such-flag')).rejects.toThrow('--no-such-flag')
  vi.stubEnv('BRUIT_BIN', `${folder()}/bruit`)
  await expect(startNode()).rejects.toThrow('put bruit on the PATH')
})

test('retries can be promoted without scheduled messages', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 'scheduled', { delay: '1d' })
  await bruitNode.client.publish('orders', 'failed')
  const seen: string[] = []
  const failOnce = worker(QUEUE, { backoff: '1h' }, (message) => {
    if (seen.push(message.text()) === 1) throw new Error('the database is away')
  })
  await started(failOnce)
  await expect.poll(() => bruitNode.promote(QUEUE, { retrying: true }).then(() => seen.length)).toBeGreaterThan(1)
  await failOnce.stop()
  expect([seen, await received(bruitNode)]).toEqual([['failed', 'failed'], []])
})
