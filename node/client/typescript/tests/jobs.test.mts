// A job pays only for itself.

import { AsyncLocalStorage } from 'node:async_hooks'
import { setTimeout as sleep } from 'node:timers/promises'

import { type Around, Client, InvalidRequestError, type Message, worker } from 'bruit'
import type { TestNode } from 'bruit/testing'
import { test } from 'bruit/vitest'
import { expect } from 'vitest'

import { program, proxy, QUEUE, received, started, stats } from './stage.mjs'

const numbers = (length: number) => Array.from({ length }, (_, number) => number)
const block = (time: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, time)

/** Publishes messages whose leases then run out so many times. */
async function suspects(node: TestNode, count: number, times = 1, topic = 'orders') {
  await node.client.publishMany(topic, numbers(count))
  const post = async (path: string) => (await fetch(`http://${node.address}${path}&topic=${topic}&channel=billing`, { method: 'POST' })).json()
  for (let time = 0; time < times; time++) {
    const held: { receipt: string }[] = []
    while (held.length < count) held.push(...(await post('/pull?n=100&lease=1h')).messages)
    await post(`/extend?lease=1ms&receipt=${held.map(({ receipt }) => receipt)}`)
  }
}

test('wrong options throw', () => {
  for (const options of [{ maxAbandoned: 0 }, { maxAbandoned: NaN }, { exitWhenStuck: true }, { around: 1 }]) {
    expect(() => worker(QUEUE, options as never, () => {})).toThrow(InvalidRequestError)
  }
})

test.for([0, 1500])('a suspect that blocks for %i ms and kills its process is the only dead letter', async (time, { bruitNode }) => {
  await suspects(bruitNode, 8)
  const script = `
    require('bruit').worker('${QUEUE}', { concurrency: 8, maxAttempts: 3, lease: '4s' }, async (message) => {
      await new Promise((resolve) => setTimeout(resolve, 20))
      if (message.json() !== 0) return
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${time})
      process.kill(process.pid, 'SIGKILL')
    }).run()`
  for (let run = 0; run < 2; run++) expect(await program(process.execPath, ['--eval', script]).exited).toBe('SIGKILL')
  program(process.execPath, ['--eval', script])
  await expect.poll(() => stats(bruitNode)).toMatchObject({ depth: 0, in_flight_count: 0, deferred_count: 0 })
  await expect.poll(() => bruitNode.dead(QUEUE)).not.toEqual([])
  expect((await bruitNode.dead(QUEUE)).map((letter) => letter.json())).toEqual([0])
})

test.for([
  { concurrency: 8, times: 1, seats: 1 },
  { concurrency: 24, times: 1, seats: 3 },
  { concurrency: 24, times: 2, seats: 1 },
  { concurrency: 8, times: 2, seats: 8, isolate: false },
])('two workers share the room for suspects, and ordinary jobs go on: %j', async ({ times, seats, ...options }, { bruitNode }) => {
  let finish!: (_: unknown) => void
  const finished = new Promise((resolve) => (finish = resolve))
  const attempts: number[] = []
  for (const topic of ['orders', 'mail']) {
    await suspects(bruitNode, 4, times, topic)
    await started(worker(`${topic}/billing`, options, (message) => attempts.push(message.attempts) && finished))
  }
  await expect.poll(() => attempts.length).toBeGreaterThanOrEqual(seats)
  await bruitNode.client.publish('mail', 'ordinary')
  await expect.poll(() => attempts).toContain(1)
  finish(null)
  expect(attempts).toHaveLength(seats + 1)
  await expect.poll(() => attempts.filter((count) => count === times + 1)).toHaveLength(8)
})

test('the node has all acks before a suspect starts', async ({ bruitNode }) => {
  await suspects(bruitNode, 4)
  let confirmed = 0
  const acks = ({ pathname, searchParams }: URL) => searchParams.get(pathname === '/ack' ? 'receipt' : 'ack')?.split(',').length ?? 0
  const { nodes } = await proxy(bruitNode, {
    before: (url) => acks(url) > 0 && sleep(400),
    after: (url) => (confirmed += acks(url)),
  })
  const seen: number[] = []
  await started(worker(QUEUE, { client: new Client({ nodes }), concurrency: 8 }, () => seen.push(confirmed)))
  await expect.poll(() => seen).toHaveLength(4)
  expect(seen).toEqual([0, 1, 2, 3])
})

test('between jobs that block, timers run and acks leave', async ({ bruitNode }) => {
  const { nodes, urls } = await proxy(bruitNode)
  await bruitNode.client.publishMany('orders', numbers(12))
  let fired = 0
  const seen: { fired: number; acks: number }[] = []
  const bill = worker(QUEUE, { client: new Client({ nodes }), concurrency: 12 }, () => {
    seen.push({ fired, acks: urls.filter((url) => url.searchParams.has('ack')).length })
    setTimeout(() => fired++)
    block(110)
  })
  await started(bill)
  await expect.poll(() => seen).toHaveLength(12)
  expect(seen[11].fired).toBeGreaterThan(8)
  expect(seen[11].acks).toBeGreaterThan(1)
})

test('a response that came while the event loop was blocked is read', async ({ bruitNode }) => {
  const script = `
    const client = new (require('bruit').Client)({ timeout: 200, discover: false })
    const publish = () => client.publish('warm', 1).catch(publish)
    publish().then(() => {
      client.publish('orders', 1).then(() => console.log('result: ok'), (error) => console.log('result:', error.name))
      setImmediate(() => require('node:fs').readFileSync(0))
    })`
  let hasResponded = false
  const { nodes } = await proxy(bruitNode, { after: (url) => (hasResponded ||= url.search.includes('orders')) })
  const { child, says } = program(process.execPath, ['--eval', script], { env: { BRUIT_NODE: nodes } })
  await expect.poll(() => hasResponded).toBe(true)
  await sleep(300)
  child.stdin.end()
  expect((await says(/result: (\w+)/))[1]).toBe('ok')
})

test('jobs that wait for their turn at the stop go back unseen', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', numbers(8))
  const bill = worker(QUEUE, { concurrency: 8 }, (message) => void (message.json() === 2 && bill.stop()))
  await bill.run()
  expect((await received(bruitNode)).map(({ attempts }) => attempts)).toEqual([1, 1, 1, 1, 1])
})

test('each job gets a copy of the context in which its worker started', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', numbers(6))
  const tenant = new AsyncLocalStorage()
  const seen: unknown[] = []
  const bill = worker(QUEUE, { concurrency: 3 }, (message) => {
    seen.push(tenant.getStore())
    tenant.enterWith(message.id)
  })
  await tenant.run('none', () => bruitNode.drain(bill))
  expect(seen).toEqual(Array(6).fill('none'))
})

test('the hook wraps each job, within its timeout, and decides its result', async ({ bruitNode }) => {
  const tenant = new AsyncLocalStorage<string>()
  const hooks: Record<string, Around> = {
    wraps: (_, run) => tenant.run('north', run),
    'lacks its return': (_, run) => void tenant.run('south', run),
    swallows: (_, run) => run().catch(() => {}),
    skips() {},
    hangs: () => new Promise(() => {}),
  }
  await bruitNode.client.publishMany('orders', Object.keys(hooks))
  const around: Around = (message, run) => hooks[message.text()](message, run)
  await bruitNode.drain(worker(QUEUE, { around, maxAttempts: 1, timeout: 50 }, () => Promise.reject(tenant.getStore())))
  expect((await bruitNode.dead(QUEUE)).map(({ error }) => error)).toEqual(['north', 'south', expect.stringContaining('timeout of 50')])
})

test('abandoned handlers stop the pulls until they return', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', numbers(12))
  const ends: ((_: unknown) => void)[] = []
  const said: string[] = []
  const onError = (error: unknown, message?: Message) => message ?? said.push(String(error))
  await started(worker(QUEUE, { timeout: 5, maxAttempts: 1, onError }, () => new Promise((end) => ends.push(end))))
  await expect.poll(() => said).toEqual([expect.stringContaining('takes no more jobs'), expect.stringContaining('is stuck')])
  await expect.poll(async () => [ends.length, (await stats(bruitNode)).depth]).toEqual([8, 4])
  for (const end of ends) end(null)
  await expect.poll(() => ends).toHaveLength(12)
})

test('a promise that can never settle does not count as abandoned for ever', async ({ bruitNode }) => {
  await bruitNode.client.publishMany('orders', numbers(3))
  const script = `
    setInterval(gc, 100)
    require('bruit').worker('${QUEUE}', { timeout: 5, maxAbandoned: 1 }, (it) => new Promise(() => console.log('job', it.text()))).run()`
  await program(process.execPath, ['--expose-gc', '--eval', script]).says(/job 2/)
})

test.for(['a signal', 'exitWhenStuck'])('a stuck worker exits after %s', async (how, { bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const options = JSON.stringify({ timeout: 5, maxAbandoned: 1, exitWhenStuck: how === 'a signal' ? undefined : 10 })
  const script = `require('bruit').worker('${QUEUE}', ${options}, () => new Promise((end) => setTimeout(end, 1e9))).run()`
  const { child, exited, says } = program(process.execPath, ['--eval', script])
  await says(/is stuck/)
  if (how === 'a signal') child.kill()
  expect(await exited).toBe(how === 'a signal' ? 0 : 1)
})

test('a stuck worker lets the others finish their jobs before it throws', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  const script = `
    const { Client, worker } = require('bruit')
    const { setTimeout: sleep } = require('node:timers/promises')
    let isStuck = false
    const onError = (error) => (isStuck ||= /is stuck/.test(error))
    const stuck = worker('hangs/a', { timeout: 5, maxAbandoned: 1, exitWhenStuck: 0, onError }, () => sleep(1e9))
    const healthy = worker('${QUEUE}', async () => {
      await new Client().publish('hangs', 1)
      while (!isStuck) await sleep(10)
      await sleep(500)
    })
    Promise.all([stuck.run(), healthy.run()])`
  expect(await program(process.execPath, ['--eval', script]).exited).toBe(1)
  expect(await stats(bruitNode)).toMatchObject({ depth: 0, in_flight_count: 0 })
})
