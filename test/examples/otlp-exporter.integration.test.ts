// kills.long.test.ts exports spans through an outage and a kill.
import { spawn } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import {
  ProtobufLogsSerializer,
  ProtobufMetricsSerializer,
  ProtobufTraceSerializer,
} from '@opentelemetry/otlp-transformer'
import { BatchLogRecordProcessor, LoggerProvider } from '@opentelemetry/sdk-logs'
import { MeterProvider, PeriodicExportingMetricReader } from '@opentelemetry/sdk-metrics'
import { BasicTracerProvider, BatchSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { expect, it, onTestFinished } from 'vitest'
import { type DurableExporterOptions, openDurableExporter } from '../../examples/integrations/otlp-exporter.js'
import { startSink } from '../helpers/http-sink.js'
import { freePort } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { programDirectory } from '../helpers/program.js'
import { IS_SOAK } from '../helpers/tier.js'

/** Each function connects the real SDK to the exporter. `emit()` creates one item that contains `name`. */
const SIGNALS = {
  async traces(options: DurableExporterOptions) {
    const exporter = await openDurableExporter(ProtobufTraceSerializer, options)
    const provider = new BasicTracerProvider({ spanProcessors: [new BatchSpanProcessor(exporter)] })
    return { provider, emit: (name: string) => provider.getTracer('test').startSpan(name).end() }
  },
  async logs(options: DurableExporterOptions) {
    const exporter = await openDurableExporter(ProtobufLogsSerializer, options)
    const provider = new LoggerProvider({ processors: [new BatchLogRecordProcessor({ exporter })] })
    return { provider, emit: (body: string) => provider.getLogger('test').emit({ body }) }
  },
  async metrics(options: DurableExporterOptions) {
    const exporter = await openDurableExporter(ProtobufMetricsSerializer, options)
    const provider = new MeterProvider({ readers: [new PeriodicExportingMetricReader({ exporter })] })
    return { provider, emit: (name: string) => provider.getMeter('test').createCounter(name).add(1) }
  },
}
const signals = Object.keys(SIGNALS) as (keyof typeof SIGNALS)[]

const numbersIn = (bodies: string[]) =>
  new Set(Array.from(bodies.join().matchAll(/item_(\d+)_/g), ([, number]) => Number(number)))

/** Exports ten batches while nothing can be delivered, and opens the exporter again once `recover` has run. */
async function exportThroughOutage(signal: keyof typeof SIGNALS, endpoint: string, recover: () => void): Promise<void> {
  const options = { directory: programDirectory(), url: `${endpoint}v1/${signal}` }
  const { provider, emit } = await SIGNALS[signal](options)
  for (const number of range(1, 100)) {
    emit(`item_${number}_`)
    if (number % 10 === 0) await provider.forceFlush()
  }
  await provider.shutdown()

  recover()
  const restarted = await SIGNALS[signal](options)
  onTestFinished(() => restarted.provider.shutdown())
}

it.each(signals)('keeps %s while a sign-in page answers, and sends them after a restart', async signal => {
  const sink = await startSink((_, response) => response.setHeader('content-type', 'text/html').end('Sign in'))
  await exportThroughOutage(signal, sink.url, () => {
    sink.answer = () => 200
  })
  await expect.poll(() => numbersIn(sink.stored), { timeout: 60_000 }).toEqual(new Set(range(1, 100)))
})

it.runIf(IS_SOAK).each(signals)('delivers a backlog of %s to the OpenTelemetry Collector', async signal => {
  requireTools('otelcol')
  const [backend, port] = [await startSink(() => 200), await freePort()]
  // The Collector converts the requests to JSON, which proves that it has decoded all of the concatenated messages.
  const exporter = { endpoint: backend.url, encoding: 'json', sending_queue: { enabled: false } }
  const configuration = {
    receivers: { otlp: { protocols: { http: { endpoint: `127.0.0.1:${port}` } } } },
    exporters: { otlp_http: exporter },
    service: {
      telemetry: { metrics: { level: 'none' }, logs: { level: 'error' } },
      pipelines: { [signal]: { receivers: ['otlp'], exporters: ['otlp_http'] } },
    },
  }
  const path = join(programDirectory(), 'collector.yaml')
  writeFileSync(path, JSON.stringify(configuration))

  await exportThroughOutage(signal, `http://127.0.0.1:${port}/`, () => {
    const collector = spawn('otelcol', ['--config', path], { stdio: 'inherit' })
    onTestFinished(() => void collector.kill('SIGKILL'))
  })
  await expect.poll(() => numbersIn(backend.stored), { timeout: 60_000 }).toEqual(new Set(range(1, 100)))
})
