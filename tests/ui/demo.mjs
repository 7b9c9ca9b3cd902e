// What a newcomer sees of `bruit dev --chaos demo`: `node demo.mjs ADDRESS_OF_THE_MAP`.

import { examine, open, run, shows } from './fleet.mjs'

const { host, hash } = new URL(process.argv[2])

await run(async () => {
  const page = await open({ http: host }, hash.slice(2), { viewport: { width: 1440, height: 800 } })
  await shows(page, '.map .label.deliver', /delivers [1-9]/)
  // A busy machine may be too late for the first fault, and sees a later one.
  await shows(page, '[aria-label="What is unusual"] li', 'serves its messages')
  await examine(page, 'demo')
})
