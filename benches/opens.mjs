// How long an open browser needs from the address of the web UI to its numbers: `node opens.mjs URL COUNT`, in ms as JSON.

import { browser } from '../tests/ui/chromium.mjs'

const [url, count] = process.argv.slice(2)
const chromium = await browser()
const page = await chromium.newPage({ viewport: { width: 1440, height: 900 } })
// This only turns a hang into a failure, also on a busy machine.
page.setDefaultTimeout(120_000)
const tools = await page.context().newCDPSession(page)
// The page's own clock starts when the browser is told to go there. The next frame begins when the one with the numbers is out.
await page.addInitScript(() => {
  const look = new MutationObserver(() => {
    if (!document.querySelector('main .figures dd')) return
    look.disconnect()
    requestAnimationFrame(() => (globalThis.drawn = performance.now()))
  })
  look.observe(document, { childList: true, subtree: true })
})
const times = []
for (let i = 0; i < Number(count); i += 1) {
  // Each time as somebody who has none of the files, and gets no answer of the last one.
  await page.goto('about:blank')
  await tools.send('Network.clearBrowserCache')
  await new Promise((done) => setTimeout(done, 2100))
  await page.goto(url)
  times.push(await (await page.waitForFunction(() => globalThis.drawn)).jsonValue())
}
await chromium.close()
console.log(JSON.stringify(times))
