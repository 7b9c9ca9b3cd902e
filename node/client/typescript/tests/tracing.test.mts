import { context, propagation, SpanStatusCode, trace } from '@opentelemetry/api'
import { Client, worker } from 'bruit'
import { test } from 'bruit/vitest'
import { expect } from 'vitest'

import recordSpans from './spans.cjs'
import { proxy, QUEUE, received } from './stage.mjs'

test('a trace and its baggage go on in the handler', async ({ bruitNode }) => {
  const exporter = recordSpans()
  const checkout = trace.getTracer('shop').startSpan('checkout')
  const baggage = propagation.createBaggage({ tenant: { value: 'north' } })
  await context.with(propagation.setBaggage(trace.setSpan(context.active(), checkout), baggage), async () => {
    await bruitNode.client.publish('orders', 1)
    await bruitNode.client.publishMany('orders', ['not JSON'])
  })

  const tenants: unknown[] = []
  const bill = worker(QUEUE, { maxAttempts: 1 }, (message) => {
    tenants.push(propagation.getActiveBaggage()?.getEntry('tenant')?.value)
    message.json()
  })
  await bruitNode.drain(bill)

  const spans = exporter.getFinishedSpans()
  expect(tenants).toEqual(['north', 'north'])
  expect(spans.map((span) => [span.name, span.parentSpanContext?.spanId, span.status.code])).toEqual([
    ['send orders', checkout.spanContext().spanId, SpanStatusCode.UNSET],
    ['send orders', checkout.spanContext().spanId, SpanStatusCode.UNSET],
    ['process orders/billing', spans[0].spanContext().spanId, SpanStatusCode.UNSET],
    ['process orders/billing', spans[1].spanContext().spanId, SpanStatusCode.ERROR],
  ])
})

test('trace headers travel under the names that instrumented HTTP sets too', async ({ bruitNode }) => {
  const headers = { traceparent: `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01`, tracestate: 'a=1', baggage: 'tenant=north' }
  const sent: string[] = []
  const { nodes } = await proxy(bruitNode, {
    before: (_, { req }) => {
      sent.push(...Object.keys(req.headers))
      Object.assign(req.headers, headers)
    },
  })
  await new Client({ nodes }).publish('orders', 1, { headers })

  expect(sent.filter((name) => /trace|baggage/.test(name))).toEqual(Object.keys(headers))
  expect(await received(bruitNode)).toMatchObject([{ headers }])
})
