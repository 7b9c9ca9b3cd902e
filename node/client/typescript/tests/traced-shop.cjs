// Express with OpenTelemetry's HTTP instrumentation, and a worker whose job makes a request. It prints its spans as it exits.
/* global console, process, require */
/* eslint-disable @typescript-eslint/no-require-imports -- The instrumentation patches what is required after it. */

const { propagation, trace } = require('@opentelemetry/api')
const { HttpInstrumentation } = require('@opentelemetry/instrumentation-http')

const exporter = require('./spans.cjs')()
new HttpInstrumentation()

const http = require('node:http')
const { Client, worker } = require('bruit')
const express = require('express')

const app = express()
app.post('/orders', async (_, response) => response.json(await new Client({ timeout: '2m' }).publish('orders', 1)))
app.get('/charge', (_, response) => {
  console.log(`charged ${propagation.getActiveBaggage()?.getEntry('tenant')?.value}`)
  response.end()
})

const around = (_, run) => trace.getTracer('shop').startActiveSpan('hook', (span) => run().finally(() => span.end()))
const server = app.listen(0, '127.0.0.1', async () => {
  const { port } = server.address()
  const charge = () => new Promise((resolve) => http.get(`http://127.0.0.1:${port}/charge`, (it) => it.resume().on('end', resolve)))
  console.log(`port ${port}`)
  await worker('orders/billing', { around }, charge).run()
  server.close()
})

process.on('exit', () => {
  const brief = (span) => ({ name: span.name, id: span.spanContext().spanId, parent: span.parentSpanContext?.spanId })
  console.log('spans %j', exporter.getFinishedSpans().map(brief))
})
