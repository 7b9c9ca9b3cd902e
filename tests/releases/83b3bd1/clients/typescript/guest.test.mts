// The client beside an application's other libraries, launchers and bundlers.

import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'

import { test } from 'bruit/vitest'
import { build } from 'esbuild'
import { expect, onTestFinished } from 'vitest'

import { folder, program, proxy, QUEUE, received } from './stage.mjs'

/** Its job lasts until stdin ends. */
const WORKER = `
  require('bruit').worker('${QUEUE}', { stopTimeout: '1h' }, async () => {
    process.prependOnceListener('SIGTERM', () => setImmediate(console.log, 'stopping'))
    console.log('working')
    await require('node:events').once(process.stdin.resume(), 'end')
  }).run().then(() => console.log('stopped'));`
const SIGNAL_EXIT = "require('signal-exit').onExit(() => console.log('cleaned up'));"
const ECHO = "process.once('SIGTERM', () => process.kill(process.pid));"
const AS_PID_1 = ['--map-root-user', '--pid', '--kill-child']

/** Signals until the process is gone, since the first few pass for echoes. */
function insist(signal: () => unknown) {
  const timer = setInterval(signal, 100)
  onTestFinished(() => clearInterval(timer))
}

test.for([
  ['beside signal-exit', SIGNAL_EXIT],
  ['if it comes twice', ECHO],
])('a signal lets the job finish %s', async ([, more], { bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const { child, exited, says } = program(process.execPath, ['--eval', WORKER + more])
  await says(/^working$/m)
  child.kill()
  await says(/stopping/)
  child.stdin.end()
  expect(await exited).toBe(0)
  expect(await received(bruitNode)).toEqual([])
})

test('a signal to the group of npm start lets the job finish', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const cwd = folder()
  writeFileSync(`${cwd}/package.json`, JSON.stringify({ scripts: { start: 'cd "$PACKAGE" && exec node --eval "$WORKER"' } }))
  const env = { ...process.env, WORKER, PACKAGE: process.cwd() }
  const { child, says } = program('npm', ['start', '--no-update-notifier'], { cwd, env, detached: true })
  await says(/^working$/m)
  process.kill(-child.pid!)
  await says(/stopping/)
  child.stdin.end()
  await says(/stopped/)
  expect(await received(bruitNode)).toEqual([])
})

test('a later signal ends the process, and signal-exit hears of it', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const { child, exited, says } = program(process.execPath, ['--eval', SIGNAL_EXIT + WORKER])
  await says(/^working$/m)
  insist(() => child.kill())
  expect([143, 'SIGTERM']).toContain(await exited)
  await says(/cleaned up/)
})

test.runIf(spawnSync('unshare', [...AS_PID_1, 'true']).status === 0)('a later signal ends PID 1', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const script = `${WORKER} process.stdin.on('data', () => process.kill(process.pid)); console.log('pid ' + process.pid)`
  const { child, exited, says } = program('unshare', [...AS_PID_1, process.execPath, '--eval', script])
  await says(/pid 1\n[^]*working/)
  child.stdin.on('error', () => {})
  insist(() => child.stdin.write('.'))
  expect(await exited).toBe(143)
})

test.for([
  { format: 'esm', external: [] },
  { format: 'esm', external: ['@opentelemetry/api'] },
  { format: 'cjs', external: [] },
] as const)('a bundle works: %j', async ({ format, external }, { bruitNode }) => {
  const contents = `
    import { Client, Reject, worker } from 'bruit'
    const bill = worker('${QUEUE}', () => { bill.stop(); throw new Reject('bundled') })
    new Client().publish('orders', 1).then(() => bill.run())`
  const outfile = `${folder()}/app.${format === 'esm' ? 'mjs' : 'cjs'}`
  await build({ stdin: { contents, resolveDir: '.' }, bundle: true, minify: true, platform: 'node', format, external: [...external], outfile })
  expect(await program(process.execPath, [outfile]).exited).toBe(0)
  await expect.poll(() => bruitNode.dead(QUEUE)).toMatchObject([{ error: 'bundled' }])
})

test('the package asks for no version of vitest', () => {
  const { dependencies, peerDependencies } = JSON.parse(readFileSync('package.json', 'utf8'))
  expect({ ...dependencies, ...peerDependencies }).not.toHaveProperty('vitest')
})

test('in Express with OpenTelemetry, a request and its job are one trace, and idle pulls make no spans', async ({ bruitNode }) => {
  const { nodes, urls } = await proxy(bruitNode)
  const { child, exited, says } = program(process.execPath, ['tests/traced-shop.cjs'], { env: { BRUIT_NODE: nodes } })
  const [, port] = await says(/port (\d+)/)
  await expect.poll(() => urls.filter((url) => url.pathname === '/pull').length).toBeGreaterThan(2)
  const headers = { traceparent: `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01`, baggage: 'tenant=north' }
  expect((await fetch(`http://127.0.0.1:${port}/orders`, { method: 'POST', headers })).status).toBe(200)
  await says(/charged north/)
  child.kill()
  expect(await exited).toBe(0)

  const spans: { name: string; id: string; parent: string }[] = JSON.parse((await says(/spans (.*)\n/))[1])
  const below = (id: string): string[] => spans.filter(({ parent }) => parent === id).flatMap((span) => [span.name, ...below(span.id)])
  expect(below('2'.repeat(16))).toEqual(['POST', 'send orders', 'process orders/billing', 'hook', 'GET', 'GET'])
  expect(spans).toHaveLength(6)
  expect(await received(bruitNode)).toEqual([])
})
