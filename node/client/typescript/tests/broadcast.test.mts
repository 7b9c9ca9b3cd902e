// The shared behaviours have restarts and gaps.

import { setTimeout as sleep } from 'node:timers/promises'

import { worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, vi } from 'vitest'

import { started } from './stage.mjs'

test('the start and the messages wait until the cache is filled', async ({ bruitNode: { client } }) => {
  const events: string[] = []
  const onReset = async () => {
    await client.publish('prices', 'changed')
    await sleep(100)
    events.push('filled')
  }
  const forget = await started(worker('prices', { broadcast: true, onReset }, (message) => events.push(message.text())))
  expect(events[0]).toBe('filled')
  await expect.poll(() => events).toEqual(['filled', 'changed'])
  await forget.stop()
})

test('a reset that fails is repeated, and one that hangs holds up no stop', async ({ bruitNode: { client } }) => {
  const onReset = vi.fn(() => new Promise(() => {})).mockRejectedValueOnce(new Error('no database'))
  const onError = vi.fn()
  const forget = await started(worker('prices', { client, broadcast: true, onReset, onError }, () => {}))
  await expect.poll(() => onReset.mock.calls.length).toBe(2)
  await forget.stop()
  expect(String(onError.mock.calls[0])).toContain('no database')
})

test('a batch waits at maxAbandoned until a handler returns', async ({ bruitNode: { client } }) => {
  const bodies: string[] = []
  let letReturn = () => {}
  const mayReturn = new Promise<void>((resolve) => (letReturn = resolve))
  // Quick jobs make the batches grow.
  const onReset = () => client.publishMany('prices', [...Array<string>(30).fill('quick'), 'hangs', 'waits'])
  const onError = vi.fn()
  const options = { client, broadcast: true, onReset, onError, timeout: 100, maxAbandoned: 1 }
  const forget = await started(
    worker('prices', options, (message) => {
      if (message.text() === 'quick') return
      bodies.push(message.text())
      return mayReturn
    }),
  )
  await expect.poll(() => String(onError.mock.calls)).toContain('the worker is stuck')
  expect(bodies).toEqual(['hangs'])
  letReturn()
  await expect.poll(() => bodies).toContain('waits')
  await forget.stop()
})

test('the fixture gives each worker each message once', async ({ bruitNode }) => {
  const bodies: string[] = []
  const workers = [1, 2].map(() => worker('prices', { broadcast: true }, (message) => bodies.push(message.text())))
  for (const body of 'ab') {
    await bruitNode.client.publish('prices', body)
    await bruitNode.drain(workers)
  }
  expect(bodies).toEqual(['a', 'a', 'b', 'b'])
})

test('options that make no sense are refused', () => {
  const nothing = () => {}
  expect(() => worker('prices/web', { broadcast: true }, nothing)).toThrow('write only TOPIC')
  expect(() => worker('prices', { broadcast: true, maxAttempts: 3 }, nothing)).toThrow("set 'prices/broadcast.*' max-attempts=")
  const forTopics = { broadcast: true, unclaimed: '1m' }
  expect(() => worker('prices', forTopics, nothing)).toThrow("cannot declare unclaimed: use bruit policy set 'prices' unclaimed=")
  expect(() => worker('prices', { broadcast: true, cron: '* * * * *' }, nothing)).toThrow('choose one')
  expect(() => worker('prices/web', { onReset: nothing }, nothing)).toThrow('needs broadcast: true')
})
