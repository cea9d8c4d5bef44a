#!/usr/bin/env bash
# @opentelemetry/sdk-metrics 2.12.1 keeps exporting an observable gauge after its callback is removed, if the reader
# uses cumulative temporality (the default). An alert on that gauge never resolves, so our exporter records a final 0.
#
# Output seen: CUMULATIVE [1] [1] DELTA [1] []
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --prefix . @opentelemetry/sdk-metrics@2.12.1 @opentelemetry/api@1.9.1
output=$(node --input-type=module <<'END'
import { AggregationTemporality, MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
const output = []
for (const temporality of ['CUMULATIVE', 'DELTA']) {
  const reader = new MetricReader({ aggregationTemporalitySelector: () => AggregationTemporality[temporality] })
  const gauge = new MeterProvider({ readers: [reader] }).getMeter('test').createObservableGauge('stopped')
  const collect = async () => {
    const points = (await reader.collect()).resourceMetrics.scopeMetrics[0]?.metrics[0]?.dataPoints ?? []
    return JSON.stringify(points.map(point => point.value))
  }
  const callback = result => result.observe(1)
  gauge.addCallback(callback)
  output.push(temporality, await collect())
  gauge.removeCallback(callback)
  output.push(await collect())
}
console.log(output.join(' '))
END
)
echo "$output"
[ "$output" = 'CUMULATIVE [1] [1] DELTA [1] []' ]
