// Schedules. The shared behaviours test recurring jobs on a mesh.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'

import { Client, InvalidRequestError, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, onTestFinished, vi } from 'vitest'

import { Schedule } from '../dist/schedule.js'
import { proxy, received, started } from './stage.mjs'

const root = join(process.env.MANUAL ?? '../../manual/typescript.md', '../../..')
// Each has a name, an expression, a zone, and consecutive runs in UTC.
const schedules: string[][] = JSON.parse(readFileSync(join(root, 'tests/clients/schedules.json'), 'utf8'))

test.each(schedules)('workers agree on the next run whenever they start: %s', (_name, cron, zone, ...runs) => {
  const schedule = new Schedule(cron, zone)
  const times = runs.map((run) => Date.parse(`${run}Z`))
  for (const [index, following] of times.slice(1).entries()) {
    for (let time = times[index]; time < following; time += 20 * 60_000) {
      expect(new Date(schedule.nextAfter(time))).toEqual(new Date(following))
      expect(schedule.has(time)).toBe(time === times[index])
    }
  }
})

test('a wrong schedule is refused', () => {
  const crons = ['', '* * *', '0 0 30 2 *', '2999-01-01T00:00:00'].map((cron) => ({ cron }))
  for (const options of [...crons, { cron: '@daily', zone: 'Berlin' }, { zone: 'UTC' }]) {
    expect(() => worker('reports/render', options, () => {})).toThrow(InvalidRequestError)
  }
})

test('a drain runs what the test has published, and schedules nothing', async ({ bruitNode }) => {
  const runs: unknown[] = []
  const render = worker('reports/render', { cron: '@daily' }, (message) => runs.push(message.json()))
  await bruitNode.client.publish('reports', { due: new Date(0) })
  await bruitNode.drain(render)
  await bruitNode.promote('reports')
  await bruitNode.drain(render)
  expect(runs).toEqual([{ due: '1970-01-01T00:00:00.000Z' }])
})

test('the last run of an old schedule is skipped', async ({ bruitNode }) => {
  const runs: unknown[] = []
  const log = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(() => void vi.restoreAllMocks())
  const render = await started(worker('reports/render', { cron: '@yearly' }, (message) => runs.push(message)))

  const due = new Date(Date.now() + 60_000).toISOString().replace(/\d\d\.\d+/, '30')
  vi.spyOn(Date, 'now').mockReturnValue(Date.parse(due) + 3_600_000)
  await bruitNode.client.publish('reports', 'old', { headers: { 'cron-run': `render@${due}` } })
  await expect.poll(() => log.mock.calls.join()).toContain('is skipped')
  await render.stop()
  expect([...runs, ...(await received(bruitNode, 'reports/render'))]).toEqual([])
})

test.for(['all', null])('such a run is skipped sooner if it holds up the new schedule: %#', async (order, { bruitNode }) => {
  const runs: string[] = []
  const log = vi.spyOn(console, 'error').mockImplementation(() => {})
  const date = vi.spyOn(Date, 'now').mockReturnValue(Date.parse('2020-01-01T00:10Z'))
  onTestFinished(() => void vi.restoreAllMocks())
  // A minute passes whenever the worker gives the run back.
  const now = performance.now.bind(performance)
  const { nodes, urls } = await proxy(bruitNode)
  vi.spyOn(performance, 'now').mockImplementation(() => now() + 60_000 * urls.filter((url) => url.pathname === '/nack').length)
  await started(worker('reports/render', { client: new Client({ nodes }), cron: '@hourly', order }, (message) => runs.push(message.text())))

  date.mockReturnValue(Date.parse('2020-01-01T01:01Z'))
  const options = (body: string) => (body === 'old' ? { headers: { 'cron-run': 'render@2020-01-01T00:30:00Z' } } : {})
  await bruitNode.client.publishMany('reports', ['old', 'behind'], options)
  await expect.poll(() => runs).toContain('behind')
  expect(runs).not.toContain('old')
  expect(log.mock.calls.join().includes('is skipped')).toBe(Boolean(order))
})
