// The manual's examples compile against the package's types, and run as printed.

import { execFile } from 'node:child_process'
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { promisify } from 'node:util'

import { test } from 'bruit/vitest'
import { afterAll, beforeAll, expect } from 'vitest'

import { program, proxy, received, stats } from './stage.mjs'

// Below this package, so that the examples find Express and vitest.
const cwd = resolve(mkdtempSync('scratch-'))
const run = (tool: string, words: string[]) => promisify(execFile)(resolve('node_modules/.bin', tool), words, { cwd })

beforeAll(async () => {
  const page = readFileSync(process.env.MANUAL ?? '../../manual/typescript.md', 'utf8')
  const examples = [...page.matchAll(/```ts\n\/\/ (\S+)\n(.*?)```/gs)]
  expect(examples).toHaveLength(page.split('```ts').length - 1)
  for (const [, name, code] of examples) writeFileSync(`${cwd}/${name}`, code)
  for (const name of ['package.json', 'dist']) cpSync(name, `${cwd}/node_modules/bruit/${name}`, { recursive: true })
  writeFileSync(`${cwd}/package.json`, '{ "type": "module" }')
  writeFileSync(`${cwd}/vitest.config.js`, 'export default { test: { testTimeout: 120_000 } }')
  await run('tsc', ['--ignoreConfig', '--strict', '--skipLibCheck', '--module', 'nodenext', ...examples.map(([, name]) => name)])
})
afterAll(() => rmSync(cwd, { recursive: true }))

test('the tests of the worker pass', async () => {
  expect((await run('vitest', ['run', 'billing.test.ts'])).stdout).toContain('2 passed')
})

test('the worker finishes what the shop publishes', async ({ bruitNode }) => {
  expect(await program(process.execPath, ['shop.js'], { cwd }).exited).toBe(0)
  const { child, exited } = program(process.execPath, ['main.js'], { cwd })
  await expect.poll(() => stats(bruitNode)).toMatchObject({ message_count: 3, depth: 0, in_flight_count: 0, requeue_count: 0 })
  child.kill('SIGINT')
  expect(await exited).toBe(0)
  expect(await received(bruitNode, 'reminders/mail')).toHaveLength(0)
  await bruitNode.promote()
  expect(await received(bruitNode, 'reminders/mail')).toHaveLength(2)
})

test('two workers run in one process, with a hook and a retry', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', { total: 1 }, { headers: { tenant: 'north' } })
  const { nodes } = await proxy(bruitNode, { before: (_, response) => response.writeHead(429).end() })
  const { child, exited, says } = program(process.execPath, ['workers.js'], { cwd, env: { ...process.env, CARRIER: `http://${nodes}` } })
  await says(/Retry: north is over its limit/)
  await says(/billing: the worker has started/)
  child.kill()
  expect(await exited).toBe(0)
})

test('the ledger goes on where it was killed', async ({ bruitNode }) => {
  using db = new DatabaseSync(`${cwd}/ledger.db`, { timeout: 5000 })
  for (const [amount, total] of [[40, 40], [2, 42]]) {
    await bruitNode.client.publish('payments', { amount })
    const { child, exited } = program(process.execPath, ['ledger.js'], { cwd })
    await expect.poll(() => db.prepare('SELECT total FROM ledger').get()).toEqual({ total })
    child.kill('SIGKILL')
    await exited
  }
})

test('a worker runs and stops inside Express, also beside signal-exit', async ({ bruitNode }) => {
  const script = "import('./web.js').then(() => require('signal-exit').onExit(() => {}))"
  const { child, exited, says } = program(process.execPath, ['--eval', script], { cwd, env: { ...process.env, PORT: '0' } })
  const [, port] = await says(/"port":(\d+)/)
  const headers = { 'content-type': 'application/json' }
  await fetch(`http://127.0.0.1:${port}/orders`, { method: 'POST', headers, body: '{"total":42}' })
  await says(/confirmed.*42/)
  child.kill()
  expect(await exited).toBe(0)
  expect(await received(bruitNode, 'orders/mail')).toEqual([])
})
