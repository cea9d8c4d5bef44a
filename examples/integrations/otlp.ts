// Exports OpenTelemetry spans through a disk buffer, so that neither an outage of the Collector nor a crash loses them.
import assert from 'node:assert/strict'
import { buffer } from 'node:stream/consumers'
import { ProtobufTraceSerializer } from '@opentelemetry/otlp-transformer'
import { BasicTracerProvider, BatchSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { isChild, report, runUntilKilled, serve, tempDirectory } from '../support/demo.js'
import { openDurableExporter } from './otlp-exporter.js'

async function handleOrders(directory: string, url: string, first: number, last: number): Promise<void> {
  const exporter = await openDurableExporter(ProtobufTraceSerializer, { directory, url })
  const provider = new BasicTracerProvider({ spanProcessors: [new BatchSpanProcessor(exporter)] })
  const tracer = provider.getTracer('shop')

  for (let order = first; order <= last; order++) {
    tracer.startSpan(`order <${order}>`).end()
    if (order % 100 === 0) {
      await provider.forceFlush() // A service would leave this to the processor's timer.
      report(order)
    }
  }
  await provider.shutdown()
}

if (isChild) {
  await handleOrders(process.argv[2]!, process.argv[3]!, 1, 1000)
} else {
  const directory = tempDirectory()
  const received = new Set<string>()
  let isUp = false
  using collector = await serve(async (request, response) => {
    const body = await buffer(request).catch(() => undefined)
    if (!isUp || body === undefined) return void response.writeHead(503).end()
    // Protobuf stores strings as they are, so the names of the spans can be found without decoding.
    for (const [name] of body.toString('latin1').matchAll(/order <\d+>/g)) received.add(name)
    response.writeHead(200, { 'content-type': 'application/x-protobuf' }).end()
  })
  const url = `${collector.url}v1/traces`

  const exported = (await runUntilKilled<number>(import.meta.url, [directory, url], 5)).at(-1)!
  console.log(`The Collector was down, and the process was killed after it had exported ${exported} spans.`)

  isUp = true
  await handleOrders(directory, url, exported + 1, 1000)
  assert.equal(received.size, 1000)
  console.log(`After a restart, the Collector has all ${received.size} spans.`)
}
