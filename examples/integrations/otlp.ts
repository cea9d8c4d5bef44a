// Exports OpenTelemetry spans through a disk buffer. If the Collector is down, they are sent at the next start.
import { DiagConsoleLogger, DiagLogLevel, diag } from '@opentelemetry/api'
import { ProtobufTraceSerializer } from '@opentelemetry/otlp-transformer'
import { BasicTracerProvider, BatchSpanProcessor } from '@opentelemetry/sdk-trace-base'
import { openDurableExporter } from './otlp-exporter.js'

export async function startTracing(directory: string, url: string): Promise<BasicTracerProvider> {
  const exporter = await openDurableExporter(ProtobufTraceSerializer, { directory, url })
  return new BasicTracerProvider({ spanProcessors: [new BatchSpanProcessor(exporter)] })
}

// Usage
diag.setLogger(new DiagConsoleLogger(), DiagLogLevel.WARN) // Without a logger, failed and dropped batches are silent.

const provider = await startTracing('data/spans', process.argv[2] ?? 'http://localhost:4318/v1/traces')
provider.getTracer('shop').startSpan('checkout').end()
await provider.shutdown()
