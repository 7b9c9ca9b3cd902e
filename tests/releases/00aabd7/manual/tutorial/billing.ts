// Charges orders in the currencies on the command line, until Ctrl-C or SIGTERM.

import { worker } from 'bruit'

const currencies = process.argv.slice(2)
const charged = new Set<number>() // stands for a table with a unique key

const bill = worker<{ number: number; currency?: string }>('orders/billing', {}, (message) => {
  const { number, currency = 'EUR' } = message.json()
  if (!currencies.includes(currency)) throw new Error(`unknown currency ${currency}`)
  if (!charged.has(number)) {
    charged.add(number)
    console.log(`orders/billing ${message.id} charged order ${number}`)
  }
})

await bill.run()
