import { worker } from 'bruit'
import { test } from 'bruit/vitest'
import { afterEach, expect, vi } from 'vitest'

import { QUEUE, started } from './stage.mjs'

afterEach(() => void vi.restoreAllMocks())

test('going back warns, and takes force', async ({ bruitNode: { client } }) => {
  const warn = vi.spyOn(console, 'warn').mockReturnValue()
  for (const expire of ['1m', '1h']) await client.declare(QUEUE, { expire })
  expect(await client.declare(QUEUE, { expire: '1m', force: false })).toMatchObject({ changed: false, kept: { expire: '1h' } })
  expect(warn.mock.calls).toEqual([[expect.stringContaining("stays '1h'")]])
  expect(await client.declare(QUEUE, { expire: '1m', force: true })).toEqual({ changed: true, overridden: {} })
})

test('a worker logs a default that it does not name, and can remove it', async ({ bruitNode: { client } }) => {
  const warn = vi.spyOn(console, 'warn').mockReturnValue()
  for (const only of ['body = a', undefined, null]) {
    const version = worker(QUEUE, { client, only }, () => {})
    await version.start()
    await version.stop()
  }
  expect(warn.mock.calls).toEqual([[expect.stringContaining("only='body = a' applies")]])
  expect((await client.declare(QUEUE)).inherited).toBeUndefined()
})

test('a worker declares again after a deletion, and only then', async ({ bruitNode: { address, client } }) => {
  const seen: string[] = []
  await started(worker(QUEUE, { only: 'body = a', force: true }, (message) => seen.push(message.text())))
  for (const target of ['channel/delete?topic=orders&channel=billing', 'topic/delete?topic=orders']) {
    await fetch(`http://${address}/${target}`, { method: 'POST' })
    await client.publishMany('orders', ['b', 'a'])
    await expect.poll(() => seen).not.toEqual([])
    expect(seen.shift()).toBe('a')
  }

  await client.declare(QUEUE, { only: null })
  await client.publishMany('orders', ['b', 'b', 'b'])
  await expect.poll(() => seen).toEqual(['b', 'b', 'b'])
})
