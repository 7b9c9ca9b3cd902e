// Publishes an order for each number on the command line.

import { Client } from 'bruit'

const client = new Client()
for (const number of process.argv.slice(2)) {
  await client.publish('orders', { number: Number(number) })
  console.log(`published order ${number}`)
}
