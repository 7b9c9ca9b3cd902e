// Finds the binary, and runs it as a node on loopback.

import { spawn } from 'node:child_process'
import { createInterface } from 'node:readline'

import { BruitError } from '../errors.js'

export interface Addresses {
  http: string
  tcp: string
}

export interface NodeProcess extends Addresses {
  kill: () => Promise<void>
}

const ANY_PORTS = { http: '127.0.0.1:0', tcp: '127.0.0.1:0' }
/** Messages can be replayed, and a channel also gets what a test has published before it existed. */
const HISTORY = ['--policy=*: keep=1h', '--policy=*/*: start=first']
const PACKAGE = `bruit-${process.platform}-${process.arch}`

function binary(): string {
  try {
    // With pnpm, only the application can see the packages that it has installed.
    return process.env.BRUIT_BIN || require.resolve(`${PACKAGE}/bruit`, { paths: [__dirname, process.cwd()] })
  } catch {
    return 'bruit'
  }
}

export function startProcess(data: string, flags: readonly string[], { http, tcp }: Addresses = ANY_PORTS): Promise<NodeProcess> {
  const own = ['--print-addresses', '--exit-with-parent', `--data-path=${data}`, '--min-free-disk=0']
  const ports = [`--http-address=${http}`, `--tcp-address=${tcp}`, '--gossip-address=']
  // The node would take these as settings, and might join the developer's mesh.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('BRUIT_')))
  const child = spawn(binary(), ['serve', ...own, ...ports, ...HISTORY, ...flags], { env, stdio: ['ignore', 'pipe', 'pipe'] })
  const closed = new Promise((resolve) => child.on('close', resolve))
  const kill = async () => {
    child.kill('SIGKILL')
    await closed
  }

  let log = ''
  child.stderr.on('data', (chunk: Buffer) => (log = (log + chunk.toString()).slice(-4000)))
  return new Promise((resolve, reject) => {
    createInterface(child.stdout).once('line', (line) => resolve({ ...(JSON.parse(line) as Addresses), kill }))
    child.on('close', (code) => reject(new BruitError(`${child.spawnfile} exited with ${code} at its start:\n${log}`)))
    child.on('error', (cause) => {
      const advice = `Install the file ${PACKAGE}-VERSION.tgz of a release, put bruit on the PATH, or set BRUIT_BIN`
      reject(new BruitError(`cannot start a node: ${cause.message}. ${advice}`, { cause }))
    })
  })
}
