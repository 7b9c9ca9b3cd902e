// What the shared behaviours leave out: arguments, signals, lost responses and timeouts.

import { getEventListeners } from 'node:events'

import { type Batch, Client, InvalidRequestError } from 'bruit'
import { test } from 'bruit/vitest'
import { expect } from 'vitest'

import { proxy } from './stage.mjs'

async function bodies(batches: AsyncIterable<Batch>): Promise<string[]> {
  return (await Array.fromAsync(batches)).flatMap(({ messages }) => messages.map(({ body }) => body.toString('hex')))
}

test('a time is a start', async ({ bruitNode: { client } }) => {
  await client.publish('orders', Uint8Array.of(0xff))
  const { value } = await client.read('orders', 'first').next()
  const published = value!.messages[0].timestamp.getTime()

  expect(await bodies(client.read('orders', '-1h'))).toEqual(['ff'])
  expect(await bodies(client.read('orders', new Date(published - 1000)))).toEqual(['ff'])
  expect(await bodies(client.read('orders', new Date(published + 1000)))).toEqual([])
})

test('a lost position or a wrong batch size fails at the call', () => {
  for (const start of [undefined, null, '', 17, { follow: true }, new Date(NaN)]) {
    expect(() => new Client().read('orders', start as string)).toThrow(InvalidRequestError)
  }
  for (const batchSize of [0, 1001, 1.5]) expect(() => new Client().read('orders', 'first', { batchSize })).toThrow('from 1 to 1000')
})

test('a signal ends a reader whose request has no response', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 'a')
  const controller = new AbortController()
  const { signal } = controller
  const before = (url: URL) => url.searchParams.get('wait') === '2000ms' && new Promise(() => controller.abort(new Error('enough')))
  const { nodes } = await proxy(bruitNode, { before })
  const client = new Client({ nodes, discover: false, timeout: '1h' })

  await expect(bodies(client.read('orders', 'first', { follow: true, signal }))).rejects.toThrow('enough')
  await expect(client.read('orders', 'first', { signal }).next()).rejects.toThrow('enough')
  expect(getEventListeners(signal, 'abort')).toEqual([])
})

test('a response that is lost is asked for again, and repeats nothing', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', ['a', 'b', 'c'])
  let reads = 0
  const { nodes } = await proxy(bruitNode, { after: (url, response) => url.pathname === '/read' && ++reads % 2 && response.destroy() })
  const client = new Client({ nodes, discover: false })
  expect(await bodies(client.read('orders', 'first', { batchSize: 1 }))).toEqual(['61', '62', '63'])
  expect(reads).toBe(8)
})

test('the wait of a follower does not count towards its timeout', async ({ bruitNode }) => {
  await bruitNode.client.declare('orders')
  // One try gets 1.6 s of this, which is less than the node waits.
  const batches = new Client({ timeout: '4s' }).read('orders', 'first', { follow: true })
  await batches.next()
  expect((await batches.next()).value).toMatchObject({ messages: [], missing: [], gone: [] })
})
