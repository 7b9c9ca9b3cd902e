import { worker } from 'bruit'
import { test } from 'bruit/vitest'
import { afterEach, expect, vi } from 'vitest'

const QUEUE = 'orders/billing'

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
