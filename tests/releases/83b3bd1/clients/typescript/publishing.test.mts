import { Client, InvalidMessageError, InvalidRequestError } from 'bruit'
import { test } from 'bruit/vitest'
import { expect } from 'vitest'

import { proxy, received } from './stage.mjs'

test.for(['one by one', 'in a batch'])('values and headers arrive unchanged, %s', async (how, { bruitNode }) => {
  const { client } = bruitNode
  const values = [{ name: 'Zoë' }, 'a\nb', new Uint8Array([0, 255, 1]).subarray(1), null]
  const options = { headers: { Tenant: ' 北 ' } }
  const ids = how === 'in a batch' ? await client.publishMany('orders', values, options) : []
  for (const value of values.slice(ids.length)) ids.push(await client.publish('orders', value, options))

  const messages = await received(bruitNode)
  const [json, text, bytes, nothing] = messages
  expect(messages.map(({ id }) => id)).toEqual(ids)
  expect([json.json(), text.text(), [...bytes.body], nothing.json()]).toEqual([values[0], 'a\nb', [255, 1], null])
  expect(json.headers).toEqual({ tenant: ' 北 ', 'content-type': 'application/json', 'idempotency-key': json.key })
  expect(new Set(messages.map(({ key }) => key)).size).toBe(4)
  expect(() => bytes.text()).toThrow(InvalidMessageError)
})

test('a publish whose response is lost is repeated with the same key', async ({ bruitNode }) => {
  let responses = 0
  const { nodes } = await proxy(bruitNode, { after: (_, response) => responses++ === 0 && response.destroy() })
  await new Client({ nodes, discover: false }).publish('orders', 1)
  const [first, second] = await received(bruitNode)
  expect(second.key).toBe(first.key)
  expect(second.id).not.toBe(first.id)
})

test('a large message arrives', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', Buffer.alloc(1e6, 255))
  const [{ body }] = await received(bruitNode)
  expect(body.equals(Buffer.alloc(1e6, 255))).toBe(true)
})

test('a duplicate has no id', async ({ bruitNode }) => {
  const { client } = bruitNode
  await client.declare('orders', { dedupe: '5m by header:idempotency-key' })
  expect(await client.publish('orders', 0, { key: 0 })).toBeDefined()
  expect(await client.publish('orders', 0, { key: 0 })).toBeUndefined()
  expect(await client.publishMany('orders', [0, 1], (key) => ({ key }))).toEqual([undefined, expect.any(String)])
  expect(await client.publishMany('orders', [])).toEqual([])
})

test('an ArrayBuffer is sent as bytes', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', new TextEncoder().encode('ab').buffer)
  expect((await received(bruitNode)).map((message) => message.text())).toEqual(['ab'])
})

test('a value that would not arrive as it is throws, and nothing is stored', async ({ bruitNode }) => {
  const circle: unknown[] = []
  circle.push(circle)
  const opaque = [[new Map()], Promise.resolve(), new Blob(['a']), new Error('a'), new URLSearchParams('a=1'), [new ArrayBuffer(1)]]
  for (const value of [undefined, () => 1, 1n, circle, { total: NaN }, ...opaque, '', 'x'.repeat(1.1e6)]) {
    await expect(bruitNode.client.publish('orders', value)).rejects.toThrow(InvalidMessageError)
    await expect(bruitNode.client.publishMany('orders', [1, value])).rejects.toThrow(InvalidMessageError)
  }
  await expect(bruitNode.client.publish('orders', 'x'.repeat(2e7))).rejects.toThrow(InvalidMessageError)
  expect(await received(bruitNode)).toEqual([])
})

test('a wrong option throws, and nothing is stored', async ({ bruitNode }) => {
  const delays = ['5', 'soon', '', -1, NaN, Infinity].map((delay) => ({ delay }))
  const others = [{ dealy: 5 }, { at: new Date('never') }, { at: new Date(), delay: 1 }, { headers: { 'a b': 'c' } }]
  for (const options of [...delays, ...others]) {
    await expect(bruitNode.client.publish('orders', 1, options as never)).rejects.toThrow(InvalidRequestError)
  }
  await expect(bruitNode.client.publishMany('orders', [1, 2], { key: 'a' } as never)).rejects.toThrow('a key of its own')
  await expect(bruitNode.client.publishMany('orders', Array(1001).fill(1))).rejects.toThrow(InvalidRequestError)
  expect(await received(bruitNode)).toEqual([])
})

test('many publishes at once share a few connections', async ({ bruitNode }) => {
  const { nodes, sockets } = await proxy(bruitNode)
  const client = new Client({ nodes, timeout: '2m' })
  const ids = await Promise.all(Array.from({ length: 400 }, (_, number) => client.publish('orders', number)))
  expect(new Set(ids).size).toBe(400)
  expect(sockets.size).toBeLessThan(200)
})
