// A worker's start behind a buffering sidecar, whose node is away or refuses.

import { writeFileSync } from 'node:fs'

import { Client, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, vi } from 'vitest'

import { folder, program, proxy, QUEUE, received, started, startNode, stats } from './stage.mjs'

async function sidecar(node: string, ...flags: string[]): Promise<string> {
  const words = ['sidecar', `--node=${node}`, `--buffer=${folder()}`, '--http-address=127.0.0.1:0', '--tcp-address=127.0.0.1:0', ...flags]
  return (await program(process.env.BRUIT_BIN ?? 'bruit', words).says(/HTTP: listening on (\S+)\n/))[1]
}

test('the node comes later', async ({ bruitNode }) => {
  let isCutOff = true
  const line = await proxy(bruitNode, { before: (_, response) => isCutOff && response.destroy() })
  const nodes = await sidecar(line.nodes)
  const hasty = worker(QUEUE, { client: new Client({ nodes, timeout: 200 }) }, () => {})
  await expect(hasty.start()).rejects.toThrow(/may be cut off.*failFast: false/)

  const [bill, tick, onError] = [vi.fn(), vi.fn(), vi.fn()]
  const options = { client: new Client({ nodes, timeout: '3s' }), failFast: false, onError }
  await started(worker(QUEUE, { ...options, maxAttempts: 3 }, (message) => bill(message.text())))
  await started(worker('ticks/clock', { ...options, cron: '* * * * * *' }, tick))
  expect(await new Client({ nodes }).publish('orders', 'early')).toBeUndefined()
  await expect.poll(() => onError.mock.calls.length).toBeGreaterThan(1)

  isCutOff = false
  await expect.poll(() => bill).toHaveBeenCalledWith('early')
  await expect.poll(() => tick).toHaveBeenCalled()
  expect((await bruitNode.client.declare(QUEUE)).inherited).toEqual({ 'max-attempts': '3' })
})

test("a refusal names the sidecar's token", async () => {
  const files = folder()
  writeFileSync(`${files}/tokens.toml`, '[[tokens]]\ntoken = "right"\nauthorizations = [{ topic = "^other$", permissions = ["publish", "subscribe"] }]')
  writeFileSync(`${files}/token`, 'right')
  const node = await startNode(`--auth-tokens-file=${files}/tokens.toml`, '--http-auth=all')
  const client = new Client({ nodes: await sidecar(node.address, `--token-file=${files}/token`) })
  await expect(worker(QUEUE, { client }, () => {}).start()).rejects.toThrow(/sidecar's token.*failFast: false/)
})

test('a stop does not wait for a held request, whose message goes back', async ({ bruitNode }) => {
  let release = () => {}
  const held = new Promise<void>((resolve) => (release = resolve))
  const { nodes } = await proxy(bruitNode, { after: () => held })
  await bruitNode.client.declare(QUEUE)
  await bruitNode.client.publish('orders', 1)
  const client = new Client({ nodes, timeout: '1h', discover: false })
  const bill = await started(worker(QUEUE, { client, failFast: false }, () => {}))
  await expect.poll(() => stats(bruitNode)).toMatchObject({ in_flight_count: 1 })

  await bill.stop()
  release()
  expect(await received(bruitNode)).toMatchObject([{ attempts: 1 }])
})
