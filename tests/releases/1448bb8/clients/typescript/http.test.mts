// The client's HTTP, against all that a proxy may make of a response.

import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

import { Client, UnavailableError } from 'bruit'
import { test } from 'bruit/vitest'
import { expect, onTestFinished } from 'vitest'

import { proxy, QUEUE, startNode, stats } from './stage.mjs'

const OK = 'HTTP/1.1 200 OK\r\n'
const BODY = '{"id":"é"}'
const WHOLE = `${OK}Content-Length: 11\r\n\r\n${BODY}`
const CHUNKED = `${OK}Transfer-Encoding: chunked\r\n\r\n`

async function server(respond: (socket: Socket) => unknown) {
  const sockets: Socket[] = []
  const listener = createServer({ noDelay: true }, (socket) => {
    sockets.push(socket.on('data', () => respond(socket)).on('error', () => {}))
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    listener.close()
    for (const socket of sockets) socket.destroy()
  })
  const client = new Client({ nodes: `127.0.0.1:${(listener.address() as AddressInfo).port}`, discover: false, timeout: '1h' })
  return { publish: () => client.publish('orders', 1), sockets }
}

test.for([
  ['a length', WHOLE],
  ['chunks', `${CHUNKED}1;a=b\r\n{\r\nA\r\n${BODY.slice(1)}\r\n0\r\nTrailer: 1\r\n\r\n`],
  ['interim responses', `HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n${WHOLE}`],
])('a response with %s is read in pieces of any size, on one connection', async ([, text]) => {
  const bytes = Buffer.from(text)
  let size: number
  const { publish, sockets } = await server(async (socket) => {
    for (let at = 0; at < bytes.length; at += size) await sleep(1).then(() => socket.write(bytes.subarray(at, at + size)))
  })
  for (size of [1, 7, 1000]) expect(await publish()).toBe('é')
  expect(sockets).toHaveLength(1)
})

test.for<[string, (socket: Socket) => unknown]>([
  ['has no length', (socket) => socket.end(`${OK}\r\n${BODY}`)],
  ['says close', (socket) => socket.write(WHOLE.replace('\r\n', '\r\nConnection: Close\r\n'))],
  ['is HTTP/1.0', (socket) => socket.write(WHOLE.replace('1.1', '1.0'))],
  ['is followed by more', (socket) => socket.write(WHOLE + WHOLE.replace('é', 'no'))],
])('a connection ends after a response that %s', async ([, respond]) => {
  const { publish, sockets } = await server(respond)
  expect([await publish(), await publish(), sockets.length]).toEqual(['é', 'é', 2])
})

test('a broken response is a failed try', async () => {
  const heads = ['SSH-2.0', `${OK}no colon`, ...['-1', '', '1, 2'].map((length) => `${OK}Content-Length: ${length}`)]
  const broken = [...heads.map((head) => `${head}\r\n\r\n`), `${CHUNKED}z\r\n`, `${CHUNKED}1\r\nab\r\n`, 'x'.repeat(1e5)]
  const cut = ['', OK, `${OK}Content-Length: 3\r\n\r\n{}`, `${CHUNKED}2\r\n{}\r\n`]
  const next: ((socket: Socket) => unknown)[] = []
  const { publish } = await server((socket) => next.pop()?.(socket) ?? socket.write(WHOLE))
  for (const text of [...broken, ...cut]) {
    next.push((socket) => (cut.includes(text) ? socket.end(text) : socket.write(text)))
    expect(await publish()).toBe('é')
  }
})

test('an idle connection ends if the server sends something', async () => {
  const { publish, sockets } = await server((socket) => socket.write(WHOLE))
  await publish()
  sockets[0].write(WHOLE.replace('é', 'no'))
  await once(sockets[0], 'close')
  expect(await publish()).toBe('é')
})

test('a name cannot break the request', async ({ bruitNode }) => {
  const names = new Set()
  const { nodes } = await proxy(bruitNode, { before: (_, { req }) => names.add(req.headers['bruit-client']) })
  await new Client({ nodes, name: 'a\r\nb: é' }).publish('orders', 1)
  expect([...names]).toEqual(['a??b: ?'])
})

test('a name need not be ASCII', async ({ bruitNode }) => {
  await new Client({ nodes: bruitNode.address, name: 'köln-東京' }).publish('orders', 1)
  const clients = async () => (await fetch(`http://${bruitNode.address}/ui/data?clients=1`)).text()
  await expect.poll(clients).toContain('köln-東京')
})

test('clients share their connections', async ({ bruitNode }) => {
  const { nodes, sockets } = await proxy(bruitNode)
  const publish = () => new Client({ nodes, timeout: '2m' }).publish('orders', 1)
  for (let count = 0; count < 30; count++) await publish()
  expect(sockets.size).toBeLessThan(10)
  await Promise.all(Array.from({ length: 300 }, publish))
  expect(sockets.size).toBeLessThan(200)
})

test('20,000 publishes at once all arrive', async () => {
  const node = await startNode('--max-http-connections=200')
  await node.client.declare(QUEUE)
  // On a busy host, making the calls alone can take longer than the default.
  const client = new Client({ timeout: '2m' })
  const ids = await Promise.all(Array.from({ length: 20_000 }, (_, number) => client.publish('orders', number)))
  expect(new Set(ids).size).toBe(20_000)
  expect((await stats(node)).depth).toBeGreaterThanOrEqual(20_000)
})

test('a token function that hangs does not outlast the timeout', async ({ bruitNode }) => {
  const publish = new Client({ nodes: bruitNode.address, token: () => new Promise(() => {}), timeout: 50 }).publish('orders', 1)
  await expect(publish).rejects.toThrow(UnavailableError)
  await expect(publish).rejects.toThrow('the token did not come')
})
