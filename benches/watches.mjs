// An open page that goes on asking. It prints JSON.
//
//   node watches.mjs death URL PID    the ms from when the node at URL calls a killed process suspect until its map shows that
//   node watches.mjs wall URL COUNT   the tab's memory after a hundredth of COUNT refreshes, and after all

import { setTimeout as pause } from 'node:timers/promises'
import { browser } from '../tests/ui/chromium.mjs'

const [part, url, number] = process.argv.slice(2)
const chromium = await browser()
const page = await chromium.newPage({ viewport: { width: 1920, height: 1080 } })
// This only turns a hang into a failure.
page.setDefaultTimeout(3_600_000)

async function death() {
  const AWAY = '.map :is(.suspect, .down)'
  const away = async () => (await (await fetch(new URL('/mesh/members', url))).json()).members.filter(({ state }) => state !== 'alive').length
  await page.goto(url)
  await page.waitForSelector('.map')
  await pause(3000)
  const [before, drawn] = [await away(), await page.locator(AWAY).count()]
  process.kill(Number(number), 'SIGKILL')
  const shown = page.waitForFunction(([selector, drawn]) => document.querySelectorAll(selector).length > drawn && Date.now(), [AWAY, drawn])
  // The last look that found nothing: the node has noticed after that.
  let unnoticed = Date.now()
  for (let asked = unnoticed; (await away()) === before; asked = Date.now()) {
    unnoticed = asked
    await pause(50)
  }
  return (await (await shown).jsonValue()) - unnoticed
}

/** All that the tab's heaps keep alive, except the record of each request, which exists only while a debugger is attached. */
async function heapBytes(tools) {
  const chunks = []
  const keep = ({ chunk }) => chunks.push(chunk)
  tools.on('HeapProfiler.addHeapSnapshotChunk', keep)
  await tools.send('HeapProfiler.takeHeapSnapshot')
  tools.off('HeapProfiler.addHeapSnapshotChunk', keep)

  const { snapshot, nodes, strings } = JSON.parse(chunks.join(''))
  const fields = snapshot.meta.node_fields
  const [name, size] = [fields.indexOf('name'), fields.indexOf('self_size')]
  let bytes = 0
  for (let at = 0; at < nodes.length; at += fields.length) {
    if (!strings[nodes[at + name]].includes('NetworkResourcesData')) bytes += nodes[at + size]
  }
  return bytes
}

async function wall() {
  // The page refreshes every 2 s. Here it does so at once, and waits whenever its memory is to be read.
  await page.addInitScript(() => {
    const later = setTimeout
    Object.assign(globalThis, { refreshes: 0, limit: 0 })
    globalThis.setTimeout = (action, ms) => {
      const next = () => (globalThis.refreshes < globalThis.limit ? requestAnimationFrame(() => action((globalThis.refreshes += 1))) : later(next, 50))
      return ms === 2000 ? later(next) : later(action, ms)
    }
  })
  await page.goto(url)
  const tools = await page.context().newCDPSession(page)
  const after = async (count) => {
    await page.evaluate((count) => (globalThis.limit = count), count)
    await page.waitForFunction(() => globalThis.refreshes >= globalThis.limit, null, { polling: 500 })
    // Each request's timeout holds on to it for 5 s.
    await pause(Math.min(6000, 60 * count))
    return { bytes: await heapBytes(tools), elements: (await tools.send('Memory.getDOMCounters')).nodes }
  }
  return [await after(Math.ceil(number / 100)), await after(Number(number))]
}

console.log(JSON.stringify(await { death, wall }[part]()))
await chromium.close()
