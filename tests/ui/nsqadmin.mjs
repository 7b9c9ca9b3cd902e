// Opens the address of a topic on the page for classic nsqds, pauses its channel, and prints what the page shows.

import { browser } from './chromium.mjs'

const chromium = await browser()
const page = await chromium.newPage()
page.setDefaultTimeout(80_000)
await page.goto(process.argv[2])
await page.getByRole('link', { name: 'mail' }).first().click()
await page.getByRole('heading', { name: 'orders / mail' }).waitFor()
console.log(await page.locator('main').innerText())
// One of the nsqds is broken, so the page warns.
const warned = page.waitForEvent('dialog').then((dialog) => dialog.accept())
await page.getByRole('button', { name: 'Pause' }).click()
await warned
await chromium.close()
