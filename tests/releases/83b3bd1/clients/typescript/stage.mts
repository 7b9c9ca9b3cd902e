// What the tests set up around the client. All of it ends with the test.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, request, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

import { type Message, type Worker, worker } from 'bruit'
import { TestNode } from 'bruit/testing'
import { afterEach, expect, onTestFinished } from 'vitest'

export const QUEUE = 'orders/billing'

export function folder(): string {
  const path = mkdtempSync(join(tmpdir(), 'bruit-'))
  onTestFinished(() => rmSync(path, { recursive: true }))
  return path
}

export async function startNode(...flags: string[]): Promise<TestNode> {
  const node = await TestNode.start(flags)
  onTestFinished(() => node.stop())
  return node
}

// This runs while the fixture's node is still there to take the last acks.
const workers: Worker[] = []
afterEach(() => Promise.all(workers.splice(0).map((each) => each.stop())))

export async function started(background: Worker): Promise<Worker> {
  workers.push(background)
  await background.start()
  return background
}

export async function received(node: TestNode, queue = QUEUE): Promise<Message[]> {
  const messages: Message[] = []
  await node.drain(worker(queue, (message) => messages.push(message)))
  return messages
}

export async function stats(node: TestNode) {
  const { topics } = await (await fetch(`http://${node.address}/stats?format=json&topic=orders&channel=billing`)).json()
  return topics[0].channels[0]
}

export function program(command: string, words: string[], options = {}) {
  const child = spawn(command, words, options)
  const exited = once(child, 'close').then(([code, signal]) => code ?? signal)
  let output = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => (output += chunk))
  onTestFinished(async () => {
    child.kill('SIGKILL')
    await exited
  })
  const says = async (pattern: RegExp) => {
    await expect.poll(() => output).toMatch(pattern)
    return pattern.exec(output)!
  }
  return { child, exited, says }
}

type Meddle = (url: URL, response: ServerResponse) => unknown

/** A proxy for a node. `before` and `after` run around the node's work, and may delay, end or destroy the response. */
export async function proxy(node: TestNode, { before, after, path }: { before?: Meddle; after?: Meddle; path?: string } = {}) {
  const urls: URL[] = []
  const sockets = new Set()
  const server = createServer(async (incoming, response) => {
    const url = new URL(incoming.url!, `http://${node.address}`)
    urls.push(url)
    sockets.add(incoming.socket)
    await before?.(url, response)
    if (response.writableEnded || response.destroyed) return
    const forwarded = request(url, { method: incoming.method, headers: incoming.headers }, async (answer) => {
      const body = Buffer.concat(await answer.toArray())
      await after?.(url, response)
      response.writeHead(answer.statusCode!, answer.headers).end(body)
    })
    incoming.pipe(forwarded).on('error', () => response.destroy())
    response.on('close', () => forwarded.destroy())
  })
  await once(server.listen(path ? { path } : { host: '127.0.0.1', port: 0 }), 'listening')
  onTestFinished(() => {
    server.close()
    server.closeAllConnections()
  })
  return { nodes: path ?? `127.0.0.1:${(server.address() as AddressInfo).port}`, urls, sockets }
}
