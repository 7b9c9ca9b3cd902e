// Real nodes for the tests of the map and the wall, which kill and start them at moments of their own. Each has an address of
// its own on loopback. All end with this process.

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { axe, browser } from './chromium.mjs'

const folder = mkdtempSync(join(tmpdir(), 'bruit-ui-'))
const network = `127.${randomInt(1, 255)}.${randomInt(255)}`
const started = []
process.on('exit', () => {
  started.forEach((host) => host.process.kill('SIGKILL'))
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 })
})
process.on('SIGTERM', () => process.exit(1))

export const temporary = (name) => join(folder, name)

/** Waits until `check` returns something. The limit only turns a hang into a failure. */
export async function until(what, check) {
  console.log(`until ${what}`)
  for (let turn = 1; turn <= 2400; turn += 1) {
    const found = await check()
    if (found) return found
    // The test that runs this has a time limit from one line to the next.
    if (turn % 50 === 0) console.log('not yet')
    await pause(100)
  }
  throw new Error(`waited in vain until ${what}`)
}

export class Host {
  /** It joins the first host. */
  constructor(name, ...flags) {
    this.ip = `${network}.${started.length + 1}`
    ;[this.name, this.flags, this.tcp, this.http] = [name, flags, `${this.ip}:14150`, `${this.ip}:14151`]
    started.push(this)
    this.start()
  }

  start() {
    const addresses = [`--tcp-address=${this.tcp}`, `--http-address=${this.http}`, `--gossip-address=${this.ip}:14154`, `--mesh-address=${this.ip}:14155`]
    const place = [`--broadcast-address=${this.ip}`, `--join=${network}.1:14154`, `--data-path=${temporary(this.ip)}`]
    const small = ['--segment-size=1MiB', '--min-free-disk=0', '--log-level=fatal', '--exit-with-parent']
    // The program `hostname` would refuse a name with markup.
    const script = 'import os, socket, sys; socket.sethostname(sys.argv[1]); os.execv(sys.argv[2], sys.argv[2:])'
    const named = ['--map-root-user', '--uts', 'python3', '-ISc', script, this.name, process.env.BRUIT_BIN]
    // Standard error is kept for the reason of a failure, which the banners of a hundred nodes would bury.
    this.process = spawn('unshare', [...named, ...addresses, ...place, ...small, ...this.flags], { stdio: ['ignore', 'ignore', process.stdout] })
  }

  async kill(signal = 'SIGKILL') {
    this.process.kill(signal)
    await once(this.process, 'exit')
  }

  /** The JSON of a response, or nothing while the node does not respond. */
  get = (path, headers) => fetch(`http://${this.http}/${path}`, { headers, signal: AbortSignal.timeout(20_000) }).then((answer) => answer.json()).catch(() => null)

  async post(path, body, headers) {
    const answer = await fetch(`http://${this.http}/${path}`, { method: 'POST', body, headers })
    assert.ok(answer.ok, `${path}: ${answer.status} ${await answer.text()}`)
  }

  publish = (topic, count, headers) => this.post(`mpub?topic=${topic}`, 'message\n'.repeat(count), headers)
}

/** Waits until the first of the `hosts` hears from all, and each has its copies. */
export const whole = (hosts, headers) =>
  until(`${hosts.length} hosts are a mesh`, async () => {
    // The first may still have its response from before a restart.
    for (const host of hosts) if (!(await host.get('info', headers))) return false
    const { nodes = [] } = (await hosts[0].get('ui/data?again=1', headers)) ?? {}
    return nodes.filter(({ why, copies }) => !why && copies.have >= Math.min(hosts.length, copies.wanted)).length === hosts.length
  })

/** A zone in which it is about noon, so that no midnight falls into the test. */
export function noonZone() {
  const hours = new Date().getUTCHours() - 12
  return `Etc/GMT${hours < 0 ? '' : '+'}${hours}`
}

let chromium
const failures = []

export async function open(host, place, options) {
  chromium ??= await browser()
  const page = await chromium.newPage({ viewport: { width: 1440, height: 900 }, ...options })
  page.setDefaultTimeout(55_000)
  page.on('pageerror', (error) => failures.push(`${place}: ${error.stack}`))
  await page.goto(`http://${host.http}/ui/#/${place}`)
  return page
}

export const shows = (page, selector, text) =>
  until(`${selector} shows ${text}`, async () => {
    assert.deepEqual(failures, [])
    return (await page.locator(selector, { hasText: text }).count()) > 0
  })

/** Checks a page in both themes. If PICTURES names a folder, it gets a picture of each. */
export async function examine(page, name) {
  await page.evaluate(await readFile(axe(), 'utf8'))
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme })
    if (process.env.PICTURES) {
      mkdirSync(process.env.PICTURES, { recursive: true })
      await page.screenshot({ path: join(process.env.PICTURES, `${name}-${colorScheme}.png`) })
    }
    const only = colorScheme === 'dark' ? { runOnly: ['color-contrast'] } : {}
    const { violations } = await page.evaluate((only) => globalThis.axe.run({ resultTypes: ['violations'], ...only }), only)
    assert.deepEqual(violations.map(({ id, nodes: [{ html }] }) => `${id}: ${html}`), [], `${name} in ${colorScheme}`)
    console.log(`${name} is sound in ${colorScheme}`)
  }
  const [wide, room] = await page.evaluate(() => [document.documentElement.scrollWidth, innerWidth])
  assert.ok(wide <= room, `${name} is ${wide} pixels wide where there are ${room}`)
}

/** Runs a test, and ends the process with its result. */
export async function run(test) {
  try {
    await test()
    assert.deepEqual(failures, [])
  } catch (error) {
    for (const page of chromium?.contexts().flatMap((context) => context.pages()) ?? []) console.log(await page.locator('body').innerText().catch(String))
    console.error(error)
    process.exitCode = 1
  }
  await chromium?.close()
  process.exit()
}
