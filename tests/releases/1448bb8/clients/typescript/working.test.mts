import { once } from 'node:events'
import type { ServerResponse } from 'node:http'

import { Client, InvalidRequestError, type Message, Reject, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, onTestFinished, vi } from 'vitest'

import { program, proxy, QUEUE, received, started, stats } from './stage.mjs'

const numbers = (length: number) => Array.from({ length }, (_, number) => number)
const hang = () => new Promise(() => {})

test('wrong options throw', async ({ bruitNode }) => {
  for (const options of [{ concurrency: 0 }, { concurrency: 1.5 }, { lease: 30 }, { timeout: 'long' }]) {
    expect(() => worker(QUEUE, options, hang)).toThrow(InvalidRequestError)
  }
  expect(() => worker('orders', hang)).toThrow('TOPIC/CHANNEL')
  expect(() => worker(QUEUE, {} as never)).toThrow('not a function')
  await expect(bruitNode.drain(worker(QUEUE, { maxAtempts: 3 } as never, hang))).rejects.toThrow('max-atempts')
  await expect((await started(worker(QUEUE, hang))).start()).rejects.toThrow('running already')
})

test('whatever goes wrong in a handler costs its message an attempt, and stops nothing else', async ({ bruitNode }) => {
  const cases: Record<string, [(message: Message) => unknown, string]> = {
    hangs: [hang, 'timeout of 50 ms'],
    'returns late': [({ signal }) => once(signal, 'abort'), 'timeout of 50 ms'],
    'throws late': [({ signal }) => once(signal, 'abort').then(() => signal.throwIfAborted()), 'timeout of 50 ms'],
    parses: [(message) => message.json(), 'InvalidMessageError: the body is not JSON'],
    'throws nothing': [() => Promise.reject(), 'undefined'],
    'throws an object': [() => Promise.reject(Object.create(null)), 'null prototype'],
    'throws much': [() => Promise.reject(new Error(`\ud800${'€'.repeat(1e5)}`)), '€€€'],
    rejects: [() => Promise.reject(new Reject('no such customer')), 'no such customer'],
  }
  await bruitNode.client.publishMany('orders', [...Object.keys(cases), 'works'])
  const handler = vi.fn((message: Message) => cases[message.text()]?.[0](message))
  const onError = vi.fn().mockRejectedValue(new Error('the logger is broken too'))
  await bruitNode.drain(worker(QUEUE, { maxAttempts: 2, timeout: 50, onError }, handler))

  const dead = await bruitNode.dead(QUEUE)
  expect(dead).toHaveLength(8)
  for (const letter of dead) expect(letter.error).toContain(cases[letter.text()][1])
  expect([handler.mock.calls.length, onError.mock.calls.length]).toEqual([16, 15])
})

test('more jobs than fit into a request run at once, and are all extended and acknowledged', async ({ bruitNode }) => {
  const { nodes, urls } = await proxy(bruitNode)
  await bruitNode.client.publishMany('orders', numbers(260))
  const ends: ((_: unknown) => void)[] = []
  const options = { client: new Client({ nodes }), concurrency: 250, lease: '20s' }
  const bill = await started(worker(QUEUE, options, () => new Promise((end) => ends.push(end))))
  const extended = () => new Set(urls.flatMap((url) => url.searchParams.get('receipt')?.split(',') ?? [])).size
  await expect.poll(extended).toBe(250)

  const stopped = bill.stop()
  for (const end of ends) end(null)
  await stopped
  expect(await stats(bruitNode)).toMatchObject({ depth: 10, in_flight_count: 0, timeout_count: 0 })
})

test.for([
  { takes: 0, batches: [50] },
  { takes: 1, batches: [20, 20, 10] },
  { takes: 20, batches: Array(50).fill(1) },
])('jobs of $takes ms share a request for 20 ms', async ({ takes, batches }, { bruitNode }) => {
  // Only the handler moves the clock, and the first pull brings all jobs.
  let now = Math.ceil(performance.now())
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now)
  onTestFinished(() => clock.mockRestore())
  const waiting = numbers(50).map((number) => ({ id: `${number}`, receipt: `${number}`, timestamp: 0, attempts: 1, body: '' }))
  const acks: number[][] = []
  const { nodes } = await proxy(bruitNode, {
    before({ pathname, searchParams }, response) {
      if (pathname !== '/pull' && pathname !== '/ack') return
      const receipts = searchParams.get('ack') ?? searchParams.get('receipt')
      if (receipts) acks.push(receipts.split(',').map(Number))
      response.end(JSON.stringify(pathname === '/pull' ? { messages: waiting.splice(0) } : { expired: [] }))
    },
  })

  await started(worker(QUEUE, { client: new Client({ nodes }), concurrency: 50, lease: '1h' }, () => (now += takes)))
  await expect.poll(() => acks.flat()).toHaveLength(50)
  // Requests on several connections arrive in any order.
  acks.sort(([one], [other]) => one - other)
  expect(acks.flat()).toEqual(numbers(50))
  expect(acks.map(({ length }) => length)).toEqual(batches)
})

test('an ack neither waits for an open pull, nor is lost with the pull that carries it', async ({ bruitNode }) => {
  let finish!: (_: unknown) => void
  const finished = new Promise((resolve) => (finish = resolve))
  const held: ServerResponse[] = []
  const { nodes, urls } = await proxy(bruitNode, {
    before({ searchParams }, response) {
      if (searchParams.has('ack')) return response.destroy()
      if (searchParams.get('n') !== '1' || held.length > 0) return
      finish(held.push(response))
      return once(response, 'close')
    },
  })
  await bruitNode.client.publish('orders', 1)
  await started(worker(QUEUE, { client: new Client({ nodes }), concurrency: 2, lease: '1h' }, () => finished))
  await expect.poll(() => urls.some((url) => url.searchParams.has('ack'))).toBe(true)
  expect(held[0].destroyed).toBe(false)
  held[0].destroy()
  await expect.poll(() => stats(bruitNode)).toMatchObject({ depth: 0, in_flight_count: 0 })
})

test('a message that is on its way at the stop goes back unseen', async ({ bruitNode }) => {
  const { nodes } = await proxy(bruitNode, {
    async after(url) {
      if (url.pathname === '/pull' && (await stats(bruitNode)).in_flight_count > 0) void bill.stop()
    },
  })
  const handler = vi.fn()
  const bill = worker(QUEUE, { client: new Client({ nodes }), lease: '1h' }, handler)
  await Promise.all([bill.run(), bruitNode.client.publish('orders', 1)])
  expect(handler).not.toHaveBeenCalled()
  expect(await received(bruitNode)).toMatchObject([{ attempts: 1 }])
})

test('a job that outlasts stopTimeout is aborted, and uses no attempt', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  let signal!: AbortSignal
  const bill = worker(QUEUE, { stopTimeout: 10 }, (message) => {
    signal = message.signal
    return bill.stop()
  })
  await bill.run()
  expect(signal.reason.message).toContain('stopTimeout')
  expect(await received(bruitNode)).toMatchObject([{ attempts: 1 }])
})

test('a job hears that its lease cannot be extended', async ({ bruitNode }) => {
  const { nodes } = await proxy(bruitNode, { before: (url, response) => url.pathname === '/extend' && response.writeHead(403).end() })
  await bruitNode.client.publish('orders', 1)
  let why = ''
  const handler = ({ signal }: Message) => once(signal, 'abort').then(() => (why = signal.reason.message))
  await started(worker(QUEUE, { client: new Client({ nodes }), lease: 200 }, handler))
  await expect.poll(() => why).toContain('is lost')
})

test.for([1, 2])('one SIGTERM lets a job finish, and two do not: %i', async (signals, { bruitNode }) => {
  await bruitNode.client.publishMany('orders', [1, 2])
  const script = `
    const { once } = require('node:events')
    require('bruit').worker('${QUEUE}', { stopTimeout: Infinity }, async () => {
      process.once('SIGTERM', () => console.log('stopping'))
      console.log('working')
      await once(process.stdin.resume(), 'end')
    }).run()`
  const { child, exited, says } = program(process.execPath, ['--eval', script])
  await says(/working/)
  child.kill()
  await says(/stopping/)
  if (signals === 1) child.stdin.end()
  else child.kill()
  expect(await exited).toBe(signals === 1 ? 0 : 'SIGTERM')
  const { depth, in_flight_count } = await stats(bruitNode)
  expect(depth + in_flight_count).toBe(signals)
})
