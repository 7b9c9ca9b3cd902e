// main.ts
import { bill } from './billing.js'

await bill.run() // until SIGTERM or Ctrl-C
