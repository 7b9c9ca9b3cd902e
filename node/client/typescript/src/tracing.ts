// Carries a trace from the publisher to the handler, if the application has OpenTelemetry.

import type * as OpenTelemetry from '@opentelemetry/api'

import { reason } from './errors.js'
import type { Message } from './message.js'
import type { Queue } from './queue.js'

let api: typeof OpenTelemetry | undefined
try {
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- An import cannot be optional.
  api = require('@opentelemetry/api') as typeof OpenTelemetry
} catch {
  // Nothing is traced.
}

/** Runs `send` in a producer's span, with the headers that name that span. */
export function tracePublish<T>(topic: string, send: (headers: Record<string, string>) => Promise<T>): Promise<T> {
  if (!api) return send({})
  const { context, propagation, SpanKind } = api
  const options = { kind: SpanKind.PRODUCER, attributes: attributes('send', topic) }
  return inSpan(api, `send ${topic}`, options, context.active(), () => {
    const headers = {}
    propagation.inject(context.active(), headers)
    return send(headers)
  })
}

/** Runs `handle` in a consumer's span, as a child of the publisher's. */
export function traceJob({ topic, channel }: Queue, message: Message, handle: () => unknown): unknown {
  if (!api) return handle()
  const options = { kind: api.SpanKind.CONSUMER, attributes: attributes('process', topic) }
  options.attributes['messaging.consumer.group.name'] = channel
  options.attributes['messaging.message.id'] = message.id
  const parent = api.propagation.extract(api.ROOT_CONTEXT, message.headers)
  return inSpan(api, `process ${topic}/${channel}`, options, parent, handle)
}

function attributes(operation: string, topic: string): OpenTelemetry.Attributes {
  return {
    'messaging.system': 'bruit',
    'messaging.operation.name': operation,
    'messaging.operation.type': operation,
    'messaging.destination.name': topic,
  }
}

function inSpan<T>(
  { trace, SpanStatusCode }: typeof OpenTelemetry,
  name: string,
  options: OpenTelemetry.SpanOptions,
  parent: OpenTelemetry.Context,
  work: () => T | Promise<T>,
): Promise<T> {
  return trace.getTracer('bruit').startActiveSpan(name, options, parent, async (span) => {
    try {
      return await work()
    } catch (error) {
      span.recordException(error instanceof Error ? error : reason(error))
      span.setStatus({ code: SpanStatusCode.ERROR, message: reason(error) })
      throw error
    } finally {
      span.end()
    }
  })
}
