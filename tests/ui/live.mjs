// Keeps the page of the recipe for live updates open, and prints its status and its list whenever they change.

import { browser } from './chromium.mjs'

const page = await (await browser()).newPage()
await page.exposeFunction('report', (text) => console.log(text))
await page.addInitScript(() => {
  const texts = () => [...document.querySelectorAll('p, li')].map((element) => element.textContent)
  new MutationObserver(() => window.report(texts().join('|'))).observe(document, { childList: true, subtree: true })
})
await page.goto(process.argv[2], { timeout: 0 })
