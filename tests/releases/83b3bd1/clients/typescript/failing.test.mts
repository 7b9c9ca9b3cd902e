import { Client, InvalidRequestError, Reject, Retry, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, onTestFinished, vi } from 'vitest'

import { proxy, QUEUE, started, startNode, stats } from './stage.mjs'

test.for([true, false])('a retry waits as long as the handler says, and is logged in one line: count %s', async (count, { bruitNode }) => {
  const log = vi.spyOn(console, 'error')
  onTestFinished(() => log.mockRestore())
  const { nodes, urls } = await proxy(bruitNode)
  await bruitNode.client.publish('orders', 1)
  const attempts: number[] = []
  const bill = worker(QUEUE, { client: new Client({ nodes }) }, (message) => {
    if (attempts.push(message.attempts) === 1) throw new Retry({ after: '0.3s', count, reason: 'busy', cause: new Error('429') })
  })
  await started(bill)
  await expect.poll(() => attempts).toEqual([1, count ? 2 : 1])
  expect(urls.find((url) => url.pathname === '/nack')?.searchParams.get('delay')).toBe('300ms')

  const lines = log.mock.calls.map((words) => words.join(' '))
  expect(lines).toContain(`bruit: ${QUEUE}: the worker has started, with concurrency 1`)
  expect(lines).toContainEqual(expect.stringMatching(/^.*Retry: busy, caused by Error: 429$/))
})

test('drain does not wait for retries, and only counted ones lead to a dead letter', async ({ bruitNode }) => {
  await bruitNode.client.publish('orders', 1)
  let runs = 0
  await bruitNode.drain(worker(QUEUE, { maxAttempts: 2 }, () => Promise.reject(new Retry({ after: '1h', reason: 'busy', count: ++runs > 3 }))))
  expect([runs, await bruitNode.dead(QUEUE)]).toMatchObject([5, [{ error: 'Retry: busy' }]])

  await bruitNode.client.publish('orders', 2)
  await expect(bruitNode.drain(worker(QUEUE, () => Promise.reject(new Retry({ reason: 'never', count: false }))))).rejects.toThrow('never')
})

test.for([true, false])('a delay beyond the limit of the node is shortened and reported: count %s', async (count) => {
  const node = await startNode('--max-req-timeout=90m')
  await node.client.publish('orders', 1)
  const errors: string[] = []
  const options = { lease: '1h', onError: (error: unknown) => errors.push(String(error)) }
  await started(worker(QUEUE, options, () => Promise.reject(new Retry({ after: '1000d', count }))))
  await expect.poll(() => stats(node)).toMatchObject({ deferred_count: 1 })
  expect(errors).toEqual(['Retry', expect.stringContaining('is shortened to')])
})

test('a wrong Retry throws', () => {
  for (const options of [30, '30s', { delay: 1 }, { after: 'soon' }, { after: -1 }, { after: Infinity }]) {
    expect(() => new Retry(options as never)).toThrow(InvalidRequestError)
  }
})

test('a dead letter has the causes of its error, and a group acts as its members if they agree', async ({ bruitNode }) => {
  const caused = (text: string, cause: unknown) => new Error(text, { cause })
  const group = (...members: Error[]) => new AggregateError(members)
  const circle = caused('a', undefined)
  circle.cause = caused('b', circle)
  const cases: [error: unknown, runs: number, text: RegExp][] = [
    [caused('outer', caused('middle', new TypeError('root'))), 2, /^Error: outer, caused by TypeError: root\nand by Error: middle\n +at /],
    [caused('€\n'.repeat(999), 'root'), 2, /^.{0,60}, caused by root\n/],
    [caused('fetch failed', group(new Error('v6'), new Error('v4'))), 2, /^.*caused by Error: v6\n[^]*Error: v4/],
    [caused('denied', { password: 'secret' }), 2, /^(?![^]*secret)Error: denied\n/],
    [circle, 2, /^Error: a, caused by Error: b\n/],
    [Object.defineProperty(new Error(), 'cause', { get: () => JSON.parse('') }), 2, /cannot be read/],
    [group(group(new Reject('no total')), new Reject('no name')), 1, /^no total$/],
    [group(new Reject('no total'), new Error('away')), 2, /no total[^]*away/],
    [group(new Retry({ after: 1 }), new Retry({ after: 2, reason: 'longer' })), 2, /^Retry: longer$/],
    [group(), 2, /^AggregateError/],
  ]
  await bruitNode.client.publishMany('orders', [...cases.keys()])
  const runs = cases.map(() => 0)
  const bill = worker<number>(QUEUE, { maxAttempts: 2, onError() {} }, (message) => {
    runs[message.json()]++
    throw cases[message.json()][0]
  })
  await bruitNode.drain(bill)

  const dead = await bruitNode.dead<number>(QUEUE)
  expect(runs).toEqual(cases.map(([, count]) => count))
  expect(dead).toHaveLength(cases.length)
  for (const letter of dead) expect(letter.error).toMatch(cases[letter.json()][2])
})
