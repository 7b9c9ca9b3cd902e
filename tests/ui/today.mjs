// The wall through planned work, in three browsers that open it at different times: `BRUIT_BIN=... node today.mjs`.

import assert from 'node:assert/strict'
import { Host, examine, noonZone, open, run, shows, until, whole } from './fleet.mjs'

const TV = { width: 1920, height: 1080 }
const timezoneId = noonZone()

const watch = (host) => open(host, 'wall?show=calls,calls/billing,calls/emptied&map', { viewport: TV, timezoneId })

/** Waits until each page has these counts for today, and calls none of them partial. */
async function agree(pages, published, finished) {
  for (const page of pages) {
    for (const count of [`callstoday${published}published`, `calls/billingtoday${finished}finished`, 'calls/emptiedtoday0finished']) await shows(page, '.tile', count)
  }
}

async function finish(host, count) {
  for (let left = count; left > 0; ) {
    const pulled = await fetch(`http://${host.http}/pull?topic=calls&channel=billing&n=${left}&wait=5s`, { method: 'POST' })
    const { messages } = await pulled.json()
    for (const { receipt } of messages) await host.post(`ack?topic=calls&channel=billing&receipt=${encodeURIComponent(receipt)}`)
    left -= messages.length
  }
}

await run(async () => {
  const hosts = ['pbx-1', 'pbx-2', 'pbx-3'].map((name, at) => new Host(name, `--topology-zone=fra-${at + 1}`))
  const [first, second, third] = hosts
  await whole(hosts)
  for (const channel of ['billing', 'emptied']) await first.post(`declare?topic=calls&channel=${channel}`)
  const pages = [await watch(first)]
  for (const host of hosts) await host.publish('calls', 200)
  await finish(second, 5)
  await first.post('channel/empty?topic=calls&channel=emptied')
  await agree(pages, 600, 5)

  console.log('what a node takes just before it stops is counted, and so is what is finished while it is away')
  for (const host of hosts) {
    await host.publish('calls', 40)
    await host.kill('SIGTERM')
    await finish(host === first ? second : first, 10)
    host.start()
    await whole(hosts)
    if (host === second) pages.push(await watch(second))
  }
  await agree(pages, 720, 35)

  console.log('a drain is no trouble, and says what it has left')
  await third.publish('calls', 80)
  await third.post('mesh/drain')
  await shows(pages[0], '.banner:not(.bad, .warn)', /^No trouble.*pbx-3 is drained/)
  await shows(pages[0], '.map .card', /✓ Drained0 left to drain/)

  console.log('a retired host keeps its name and zone, and its part of the count')
  await third.kill('SIGUSR2')
  pages.push(await watch(first))
  await agree(pages, 800, 35)
  await shows(pages[2], '.banner:not(.bad, .warn)', /^No trouble.*pbx-3 has left the mesh\. pbx-[12] serves its messages/)
  await shows(pages[2], '.map .card:not(.bad, .warn)', 'pbx-3– Retired')
  assert.deepEqual(await pages[2].locator('.map .zone + text').allTextContents(), ['fra-1', 'fra-2', 'fra-3'])
  await examine(pages[2], 'wall-retired')

  console.log('a new host has no part in the past')
  const newcomer = new Host('pbx-1')
  await whole([first, second, newcomer])
  await until('the newcomer leaves the charts whole', async () => {
    const { chart, now_ms: now, nodes } = await first.get('ui/data?again=1')
    const { figures } = nodes.find(({ http }) => http === newcomer.http)
    return chart.whole_from_ms < now - 1000 * (figures.uptime_s + 1)
  })
  for (const { ip } of [first, newcomer]) await shows(pages[2], '.map .card', `pbx-1@${ip}`)
  await agree(pages, 800, 35)

  console.log('the count outlasts a stop of the whole mesh')
  await Promise.all([first, second, newcomer].map((host) => host.kill('SIGTERM')))
  for (const host of [first, second, newcomer]) host.start()
  await whole([first, second, newcomer])
  await first.publish('calls', 1)
  await agree(pages, 801, 35)
})
