import type { ServerResponse } from 'node:http'

import { type BruitError, Client } from 'bruit'
import { expect, test } from 'vitest'

import { proxy, startNode } from './stage.mjs'

/** Of a node's headers, only the type passes. */
function strip(_: URL, response: ServerResponse): void {
  const writeHead = response.writeHead.bind(response)
  response.writeHead = (status: number) => writeHead(status, { 'content-type': 'application/json; charset=utf-8' })
}

function fields(call: Promise<unknown>): Promise<unknown[]> {
  return call.then(
    () => [],
    ({ name, code, index, limit }: BruitError) => [name, code, index, limit].filter((it) => it !== undefined),
  )
}

test('an error has fields, even if only its sentence arrives', async () => {
  const node = await startNode('--max-msg-size=200', '--max-body-size=1000', '--max-schedule=90m')
  for (const nodes of [node.address, (await proxy(node, { after: strip })).nodes]) {
    const client = new Client({ nodes })
    expect(await fields(client.publishMany('orders', ['a', 'x'.repeat(201)]))).toEqual(['InvalidMessageError', 'message_too_large', 1, 200])
    expect(await fields(client.publishMany('orders', ['x'.repeat(1001)]))).toContain('body_too_large')
    expect(await fields(client.publish('orders', 'a', { delay: '2h' }))).toEqual(['InvalidRequestError', 'delay_too_long', 5_400_000])

    await client.declare('full/c', { maxDepth: '1 refuse' })
    await expect.poll(() => fields(client.publish('full', 'a'))).toEqual(['QueueFullError', 'full'])
  }
})

test('any page but a 413 leads to the next address, and what all proxies refuse is final', async () => {
  const node = await startNode()
  const page = async (status: number) => (await proxy(node, { before: (_, response) => response.writeHead(status).end('<html>') })).nodes
  const publish = (...nodes: string[]) => fields(new Client({ nodes }).publish('orders', 'a'))

  for (const status of [302, 400, 403, 404, 429, 500]) expect(await publish(await page(status), node.address)).toEqual([])
  expect(await publish(await page(413), node.address)).toEqual(['InvalidMessageError'])
  expect(await publish(await page(403), await page(403))).toEqual(['PermissionDeniedError'])
})

test('an address that is down gets one try after a page', async () => {
  const node = await startNode()
  const seen: number[] = []
  const page = async (status: number) => {
    const before = ({ pathname }: URL, response: ServerResponse) => {
      if (pathname === '/publish') seen.push(status)
      return response.writeHead(status).end('<html>')
    }
    return (await proxy(node, { before })).nodes
  }
  const nodes = [await page(403), await page(502)]

  expect(await fields(new Client({ nodes }).publish('orders', 'a'))).toEqual(['PermissionDeniedError'])
  expect(seen).toEqual([403, 502])
  expect(await fields(new Client({ nodes: [...nodes, node.address] }).publish('orders', 'a'))).toEqual([])
})

test('a call that gives up has the code of the node', async () => {
  const client = new Client({ nodes: (await startNode('--when-alone=refuse')).address, timeout: '500ms' })
  await expect.poll(() => fields(client.publish('orders', 'a'))).toEqual(['UnavailableError', 'too_few_nodes', 2])
})

test('publishes move to a node that takes the token, and one that none takes gets one round', async () => {
  const node = await startNode()
  const seen: number[] = []
  const refusing = async (status: number, message: string) => {
    const before = ({ pathname }: URL, response: ServerResponse) => {
      if (pathname === '/publish') seen.push(status)
      return response.writeHead(status, { 'x-nsq-content-type': 'nsq; version=1.0' }).end(JSON.stringify({ message }))
    }
    return (await proxy(node, { before })).nodes
  }
  const nodes = [await refusing(503, 'AUTH_FAILED'), await refusing(401, 'UNAUTHORIZED')]

  const client = new Client({ nodes: [...nodes, node.address] })
  for (const body of 'abc') await client.publish('orders', body)
  expect(seen.splice(0)).toEqual([503, 401])

  expect(await fields(new Client({ nodes }).publish('orders', 'a'))).toEqual(['PermissionDeniedError', 'unauthorized'])
  expect(seen).toEqual([503, 401])
})
