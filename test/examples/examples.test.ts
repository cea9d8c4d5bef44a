import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it } from 'vitest'
import { HAS_SQLITE } from '../helpers/platform.js'
import { runNode, runNodeInTempDir } from '../helpers/process.js'
import { fromRoot, projectRoot } from '../helpers/project.js'
import { compileExamples } from './compile.js'

const examples = [
  'exactly-once-ingestion/import-flights.ts',
  'event-sourced-service/accounts.ts',
  'exactly-once-ingestion/payment-inbox.ts',
  'store-and-forward/webhook-outbox.ts',
  'projections/sqlite-view.ts',
  'event-sourced-service/service.ts',
  'integrations/emmett.ts',
  'exactly-once-ingestion/postgres-capture.ts',
  'integrations/jetstream.ts',
  'store-and-forward/sensor-buffer.ts',
  'exactly-once-ingestion/kafka-ingestion.ts',
  'durable-in-memory-state/sessions.ts',
  'integrations/mqtt.ts',
  'integrations/otlp.ts',
  'event-sourced-service/service-on-three-hosts.ts',
  'integrations/yjs.ts',
  'stream-processing/flight-delays.ts',
]
/** These run in the integration tier. */
const needServer = [
  'event-sourced-service/service.ts',
  'exactly-once-ingestion/postgres-capture.ts',
  'integrations/jetstream.ts',
  'exactly-once-ingestion/kafka-ingestion.ts',
  'integrations/mqtt.ts',
  'event-sourced-service/service-on-three-hosts.ts',
  'stream-processing/flight-delays.ts',
]

let compiled: string
beforeAll(async () => {
  compiled = await compileExamples('unit')
})

it('lists every example in the README', () => {
  const readme = readFileSync(fromRoot('examples/README.md'), 'utf8')
  expect(examples.filter(name => !readme.includes(`(${name})`))).toEqual([])
})

it('lists every recipe in its guide', () => {
  const guide = readFileSync(fromRoot('docs/guides/recipes.md'), 'utf8')
  expect(readdirSync(fromRoot('examples/recipes')).filter(name => !guide.includes(`/recipes/${name})`))).toEqual([])
})

it('runs the first example with npm start', async () => {
  const { ended, output } = await runNode(['scripts/demo.mjs'], { cwd: projectRoot, timeoutMs: 100_000 })
  expect(ended, output).toBe(0)
})

const others = examples.filter(name => name !== 'exactly-once-ingestion/import-flights.ts')
const runnable = others.filter(name => !needServer.includes(name) && (HAS_SQLITE || !name.includes('sqlite')))
it.each(runnable)('%s passes its own assertions', async name => {
  const { ended, output } = await runNodeInTempDir([join(compiled, name.replace(/\.ts$/, '.js'))], 100_000)
  expect(ended, output).toBe(0)
})

it.each([['durable-in-memory-state/key-value-store.ts', 'durable-in-memory-state.md']])(
  'prints the tested %s unchanged in %s',
  (file, page) => {
    const example = readFileSync(fromRoot('examples', file), 'utf8')
    expect(readFileSync(fromRoot('docs/guides', page), 'utf8')).toContain(example.slice(example.indexOf('import ')))
  },
)

it('prints the tested flight-pipelines.ts unchanged in stream-processing.md', () => {
  const example = readFileSync(fromRoot('examples/stream-processing/flight-pipelines.ts'), 'utf8')
  const guide = readFileSync(fromRoot('docs/guides/stream-processing.md'), 'utf8')
  const blocks = Array.from(guide.matchAll(/```ts[^\n]*\n(.*?)```/gs), ([, code]) => code!)
  expect(blocks.filter(code => !code.includes('openWal(')).join('\n')).toBe(example.slice(example.indexOf('import ')))
})
