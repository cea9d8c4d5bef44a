import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it } from 'vitest'
import { runNodeInTempDir } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { compileExamples } from './compile.js'

const examples = readdirSync(fromRoot('examples')).filter(name => /^\d.*\.ts$/.test(name))
/** These run in the integration tier. */
const needServer = [
  '06-event-sourced-service.ts',
  '08-postgres-capture.ts',
  '09-jetstream-failover.ts',
  '11-kafka-ingestion.ts',
]

let compiled: string
beforeAll(async () => {
  compiled = await compileExamples('unit')
})

it('lists every example in the README', () => {
  const readme = readFileSync(fromRoot('examples/README.md'), 'utf8')
  expect(examples.filter(name => !readme.includes(`(${name})`))).toEqual([])
})

it.each(examples.filter(name => !needServer.includes(name)))('%s passes its own assertions', async name => {
  const { ended, output } = await runNodeInTempDir([join(compiled, name.replace(/\.ts$/, '.js'))], 100_000)
  expect(ended, output).toBe(0)
})

it('prints the tested Kafka example unchanged in the guide', () => {
  const example = readFileSync(fromRoot('examples/11-kafka-ingestion.ts'), 'utf8')
  const guide = readFileSync(fromRoot('docs/guides/exactly-once-ingestion.md'), 'utf8')
  expect(guide).toContain(example.slice(example.indexOf('import ')))
})
