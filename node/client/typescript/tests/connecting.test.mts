import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'

import { Client, InvalidRequestError, PermissionDeniedError, UnavailableError, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, vi } from 'vitest'

import { folder, program, proxy, QUEUE, received, startNode } from './stage.mjs'

test('wrong options throw at once', () => {
  const addresses = [[], 'tcp://a:1', 'a:70000', 'a:1/path', 'user:secret@a'].map((nodes) => ({ nodes }))
  for (const options of [...addresses, 'a:1', { timeout: 0 }, { token: 'a', tokenFile: 'b' }, { caFile: `${folder()}/none` }]) {
    expect(() => new Client(options as never)).toThrow(InvalidRequestError)
  }
})

test('a node may be a Unix socket', async ({ bruitNode }) => {
  const { nodes } = await proxy(bruitNode, { path: `${folder()}/socket` })
  await new Client({ nodes }).publish('orders', 1)
  expect(await received(bruitNode)).toHaveLength(1)
})

test('a silent node leaves time for the next in BRUIT_NODES', async ({ bruitNode }) => {
  const silent = await proxy(bruitNode, { before: () => new Promise(() => {}) })
  process.env.BRUIT_NODE = silent.nodes
  expect(await new Client().publish('orders', 1)).toBeDefined()
  expect(silent.urls.map((url) => url.pathname)).toContain('/publish')
})

test('a client returns to its first node', async ({ bruitNode }) => {
  let isDown = true
  const first = await proxy(bruitNode, { before: (_, response) => isDown && response.writeHead(502).end('<html>') })
  const client = new Client({ nodes: [first.nodes, bruitNode.address] })
  await client.publish('orders', 1)
  isDown = false
  first.urls.length = 0
  const publish = () => client.publish('orders', 2).then(() => first.urls.map((url) => url.pathname))
  await expect.poll(publish, { interval: 500 }).toContain('/publish')
})

test('a call tries all nodes before another address of one', async ({ bruitNode }) => {
  const alias = await proxy(bruitNode, { before: (_, response) => response.writeHead(503).end() })
  const entrance = { id: 'same', host: '127.0.0.1', http_port: Number(alias.nodes.split(':')[1]) }
  const entrances = JSON.stringify({ node: entrance, others: [entrance] })
  const first = await proxy(bruitNode, { before: (url, response) => response.writeHead(url.pathname === '/publish' ? 503 : 200).end(entrances) })
  // With a zone, the first call waits for the entrances.
  const client = new Client({ nodes: [first.nodes, alias.nodes, bruitNode.address], zone: 'a' })
  for (const order of [1, 2]) await client.publish('orders', order)
  expect(alias.urls.map((url) => url.pathname)).not.toContain('/publish')
})

test.for([
  [301, '<html>\n<title>301 Moved</title><body>', '301: Moved, to https://localhost/publish'],
  [403, 'not from\nhere\n', 'not from here. Check'],
  [200, '<html>maintenance</html>', 'is not bruit'],
] as const)('the page of a proxy with status %i becomes one line', async ([status, page, said], { bruitNode }) => {
  const headers = status === 301 ? { location: 'https://localhost/publish?topic=orders' } : {}
  const { nodes } = await proxy(bruitNode, { before: (_, response) => response.writeHead(status, headers).end(page) })
  await expect(new Client({ nodes, timeout: '2s' }).publish('orders', 1)).rejects.toThrow(new RegExp(`${nodes}.*${said}`))
})

test('a worker without a node fails at its start, and may be started again', async () => {
  const nodes = `${folder()}/socket`
  const bill = worker(QUEUE, { client: new Client({ nodes, timeout: 50 }) }, () => {})
  await expect(bill.start()).rejects.toThrow(UnavailableError)
  await expect(bill.run()).rejects.toThrow(nodes)
})

test('a token comes from the environment or a function, and only policies need manage', async () => {
  const tokens = `${folder()}/tokens.toml`
  writeFileSync(tokens, '[[tokens]]\ntoken = "right"\nauthorizations = [{ topic = ".*", permissions = ["publish", "subscribe"] }]')
  await startNode(`--auth-tokens-file=${tokens}`, '--http-auth=all')
  await expect(worker(QUEUE, () => {}).run()).rejects.toThrow(PermissionDeniedError)
  await expect(new Client({ tokenFile: `${tokens}.none` }).publish('orders', 1)).rejects.toThrow('cannot get the token')

  const token = vi.fn().mockResolvedValueOnce('expired').mockResolvedValue('right\n')
  expect(await new Client({ token }).publish('orders', 1)).toBeDefined()

  process.env.BRUIT_TOKEN = 'right'
  await expect(worker(QUEUE, { maxAttempts: 3 }, () => {}).run()).rejects.toThrow(PermissionDeniedError)
  const bill = worker(QUEUE, () => void bill.stop())
  await bill.run()
})

test('TLS checks both sides, also at a node that was discovered', async () => {
  const cwd = folder()
  const request = 'req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=DNS:localhost -keyout key -out cert'
  execFileSync('openssl', request.split(' '), { cwd, stdio: 'pipe' })
  const env = { PATH: process.env.PATH, BRUIT_CLUSTER_SECRET: 'ab'.repeat(32) }
  const serve = async (...flags: string[]) => {
    flags.push(...['tcp', 'http', 'https', 'gossip'].map((name) => `--${name}-address=127.0.0.1:0`))
    flags.push('--tls-cert=cert', '--tls-key=key', '--tls-root-ca-file=cert', '--tls-client-auth-policy=require-verify')
    flags.push('--print-addresses', '--exit-with-parent', '--min-free-disk=0', '--broadcast-address=127.0.0.1', '--copies=1')
    const node = program(process.env.BRUIT_BIN ?? 'bruit', ['serve', ...flags], { cwd, env })
    return { ...node, ...JSON.parse((await node.says(/\{.*"https".*\}/))[0]) }
  }
  const first = await serve('--data-path=first')
  const second = await serve('--data-path=second', `--join=${first.gossip}`)
  const nodes = `https://${first.https.replace('127.0.0.1', 'localhost')}`
  const options = { nodes, caFile: `${cwd}/cert`, certFile: `${cwd}/cert`, keyFile: `${cwd}/key`, timeout: '1m' }

  for (const wrong of [{ caFile: undefined }, { nodes: `https://${first.https}` }, { certFile: undefined, keyFile: undefined }]) {
    await expect(new Client({ ...options, ...wrong }).publish('orders', 1)).rejects.toThrow('Check caFile and certFile')
  }

  await expect(new Client({ nodes: first.https, timeout: '2s' }).publish('orders', 1)).rejects.toThrow('write https://')

  let client!: Client
  const discovered = async () => {
    client = new Client(options)
    await client.publish('orders', 1)
    return JSON.stringify(Reflect.get(client, 'connection').nodes)
  }
  await expect.poll(discovered, { interval: 200 }).toContain(second.https)
  first.child.kill('SIGKILL')
  await first.exited
  expect(await client.publish('orders', 2)).toBeDefined()
})
