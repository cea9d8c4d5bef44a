// Continues a trace in a consumer, by storing its W3C `traceparent` in the entry's headers.
// inject() also stores any baggage of the context, which then stays on disk with the entry.
import { context, propagation, trace } from '@opentelemetry/api'
import { W3CTraceContextPropagator } from '@opentelemetry/core'
import { json, openWal } from 'walrus-wal'

// In a service, the SDK sets the propagator, and the request's context is context.active().
propagation.setGlobalPropagator(new W3CTraceContextPropagator())
const traceparent = '00-5c1f0e2a9b7d4c3e8f6a1b2c3d4e5f60-1a2b3c4d5e6f7081-01'
const request = propagation.extract(context.active(), { traceparent })

await using wal = await openWal('traced-payments', { encoding: json() })
const headers = {}
propagation.inject(request, headers)
const index = await wal.append({ payment: 1 }, { headers })

const billing = wal.consumer('billing')
const running = billing.run(
  entries => {
    for (const entry of entries) {
      const parent = propagation.extract(context.active(), entry.headers ?? {})
      const span = trace.getTracer('billing').startSpan('bill', {}, parent)
      console.log(span.spanContext().traceId) // 5c1f0e2a9b7d4c3e8f6a1b2c3d4e5f60
      span.end()
    }
  },
  { chunkMaxEntries: 1 },
)
running.catch(error => console.error(error))
await billing.waitForProcessed(index)
await billing.stop()
