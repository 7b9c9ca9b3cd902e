// The fixture fails wrong programs, and passes right ones under any clock and rate.

import { Reject, worker } from 'bruit'
import type { TestNode } from 'bruit/testing'
import { test } from 'bruit/vitest'
import { afterEach, expect, vi } from 'vitest'

import { QUEUE, received, startNode } from './stage.mjs'

afterEach(() => void vi.useRealTimers().unstubAllEnvs())

async function rates(node: TestNode): Promise<string[]> {
  const response = await fetch(`http://${node.address}/policies?topic=orders&channel=billing`)
  const { policies } = (await response.json()) as { policies: { key: string; value: string }[] }
  return policies.filter(({ key }) => key.endsWith('rate')).map(({ value }) => value)
}

test.for([
  { cause: new Error('not unique'), maxAttempts: 2 },
  { cause: new Error('not unique') },
])('a failing repeat fails the drain: %#', async ({ cause, maxAttempts }, { bruitNode }) => {
  const onError = vi.fn()
  const bill = worker(QUEUE, { maxAttempts, onError }, vi.fn().mockResolvedValueOnce(1).mockRejectedValue(cause))
  await bruitNode.client.publish('orders', 'tea')
  const message = expect.stringMatching(/came again\n.* tea\n.*not unique\n.*message.key.*$/)
  await expect(bruitNode.drain(bill, { twice: true })).rejects.toMatchObject({ message, cause })
  expect(onError.mock.calls.length).toBeLessThanOrEqual(3)
})

test('a retry may finish a repeat', async ({ bruitNode }) => {
  let runs = 0
  await bruitNode.client.publish('orders', 'tea')
  await bruitNode.drain(worker(QUEUE, () => expect(++runs % 2).toBe(0)), { twice: true })
  expect(runs).toBe(4)
})

test('a repeat may be rejected', async ({ bruitNode }) => {
  const bill = vi.fn().mockResolvedValueOnce(1).mockRejectedValueOnce(new Error()).mockRejectedValue(new Reject('charged already'))
  await bruitNode.client.publish('orders', 'tea')
  await bruitNode.drain(worker(QUEUE, { onError: vi.fn() }, bill), { twice: true })
  expect(await bruitNode.dead(QUEUE)).toMatchObject([{ error: 'charged already' }])
})

test('a misspelt name is an error, and an unused one is not', async ({ bruitNode }) => {
  await bruitNode.client.declare(QUEUE, {})
  await expect(bruitNode.promote('ordres')).resolves.not.toThrow()
  vi.stubEnv('BRUIT_STRICT_NAMES', '1')
  for (const name of ['ordres', 'orderrs/billing', 'orders/biling']) await expect(bruitNode.promote(name)).rejects.toThrow('spelling')
  await expect(received(bruitNode, 'ordres/billing')).rejects.toThrow('ordres is not in use, but orders is')

  await bruitNode.client.declare('odrers', {})
  for (const name of ['refunds/billing', 'order/billing', 'orders2/billing', 'orders/mail', 'odrers/billing']) {
    await bruitNode.promote(name)
    expect(await received(bruitNode, name)).toEqual([])
  }
})

test.for([
  () => vi.setSystemTime('2001-03-01'),
  () => vi.setSystemTime('2101-03-01'),
  () => vi.useFakeTimers({ now: 0 }),
])('the clock may be replaced: %#', async (replace) => {
  replace()
  const node = await startNode()
  await node.client.publish('orders', 'promoted', { delay: '1h' })
  await node.crash()
  await node.promote()
  await node.client.publish('orders', 'later', { delay: '1h' })
  expect((await received(node)).map((message) => message.text())).toEqual(['promoted'])
  await expect(node.drain(worker('orders/mail', () => new Promise(() => {})), { timeout: 100 })).rejects.toThrow('hang')
})

test('a handler may advance fake timers', async ({ bruitNode }) => {
  vi.useFakeTimers()
  await bruitNode.client.publishMany('orders', [1, 2, 3, 4, 5])
  const handler = vi.fn(() => void vi.advanceTimersByTime(120_000))
  await bruitNode.drain(worker(QUEUE, handler))
  expect(handler).toHaveBeenCalledTimes(5)
})

test.for(['worker', 'flag', 'operator'])('a slow rate is lifted for the drain: %s', async (source) => {
  const node = await startNode(...(source === 'flag' ? [`--policy=${QUEUE}: rate=100/h`] : []))
  if (source === 'operator') await fetch(`http://${node.address}/policies/set?pattern=${QUEUE}&key=rate&value=100/h`, { method: 'POST' })
  const handler = vi.fn()
  await node.client.publishMany('orders', [1, 2, 3, 4, 5])
  await node.drain(worker(QUEUE, { rate: source === 'worker' ? '100/h' : null }, handler), { twice: true })
  expect(handler).toHaveBeenCalledTimes(10)
  expect(await rates(node)).toEqual(['100/h'])
})

test('a rate that fits is obeyed', async ({ bruitNode }) => {
  const seen: string[] = []
  await bruitNode.client.publishMany('orders', [1, 2, 3, 4])
  await bruitNode.drain(worker(QUEUE, { rate: '3/s' }, async () => seen.push(...(await rates(bruitNode)))))
  expect(seen).toEqual(Array(4).fill('3/s'))
})

test('workers may feed each other', async ({ bruitNode }) => {
  const seen: number[] = []
  const relay = (source: string, target: string) =>
    worker<number>(`${source}/relay`, async (message) => {
      const number = message.json()
      const isNew = !seen.includes(number)
      seen.push(number)
      if (isNew && number < 9) await bruitNode.client.publish(target, number + 1)
    })
  await bruitNode.client.publish('ping', 0)
  await bruitNode.drain([relay('pong', 'ping'), relay('ping', 'pong'), relay('ping', 'pong')], { twice: true })
  expect(seen.sort().join('')).toBe('00112233445566778899')
})
