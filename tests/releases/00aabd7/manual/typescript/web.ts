// web.ts
import { Client, worker } from 'bruit'
import express from 'express'

const client = new Client()
const confirm = worker('orders/mail', { concurrency: 10 }, (message) => console.log('confirmed', message.json()))
await confirm.start()

const app = express().post('/orders', express.json(), async (request, response) => {
  response.json({ id: await client.publish('orders', request.body) })
})
const server = app.listen(Number(process.env.PORT ?? 3000), '127.0.0.1', () => console.log('%j', server.address()))

process.on('SIGTERM', async () => {
  server.close()
  await confirm.stop()
})
