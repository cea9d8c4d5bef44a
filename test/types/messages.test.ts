import { mkdirSync, writeFileSync } from 'node:fs'
import { beforeAll, expect, test } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot, projectRoot, tsc } from '../helpers/project.js'

/** Each call, and what the compiler must say about it. */
const MISTAKES: [string, RegExp][] = [
  [`openWal('log', { encoding, retension: {} })`, /'retension' does not exist.*Did you mean to write 'retention'/],
  [`openWal('log', { retension: {} })`, /'retension' does not exist/],
  [`openWal('log', { encoding, retention: { maxByte: 1 } })`, /'maxByte' does not exist/],
  [`openWal('log', { encoding, sync: 'nevr' })`, /"nevr".*Did you mean '"never"'/],
  [`openWal('log', { encoding, readOnly: true })`, /'readOnly' does not exist/],
  [`openWal('log', { encoding: optionalEncoding })`, /property 'encoding' are incompatible/],
  [`openWal('log', { encoding: 'stored' })`, /not assignable to type 'Encoding/],
  [`followWal('log', { encoding, pollMs: 1 })`, /'pollMs' does not exist/],
  [`followWal('log', { encoding: 'stored', pollMs: 1 })`, /'pollMs' does not exist/],
  [`shareWal('log', { encoding, retension: {} })`, /'retension' does not exist/],
  [`openMemoryWal({ encoding, retension: {} })`, /'retension' does not exist/],
  [`openJetStreamWal(connection, 'log', { encoding, retension: {} })`, /'retension' does not exist/],
  [`serveJetStreamWal(connection, 'log', { encoding, retension: {} })`, /'retension' does not exist/],
  [`followJetStreamWal(connection, 'log', { encoding, pollMs: 1 })`, /'pollMs' does not exist/],
  [`followJetStreamWal(connection, 'log', { encoding: 'stored', pollMs: 1 })`, /'pollMs' does not exist/],
]

const PRELUDE = [
  `import { type Encoding, followWal, json, openWal } from 'walrus-wal'`,
  `import { followJetStreamWal, openJetStreamWal, serveJetStreamWal } from 'walrus-wal/jetstream'`,
  `import { shareWal } from 'walrus-wal/shared'`,
  `import { openMemoryWal } from 'walrus-wal/testing'`,
  `declare const connection: import('@nats-io/nats-core').NatsConnection`,
  'declare const optionalEncoding: Encoding<number> | undefined',
  'const encoding = json<number>()',
]

const program = [...PRELUDE, ...MISTAKES.map(([call]) => call)]
let errors: string[]

beforeAll(async () => {
  assertBuildIsFresh()
  const folder = 'build/type-messages'
  mkdirSync(fromRoot(folder), { recursive: true })
  writeFileSync(fromRoot(folder, 'main.ts'), program.join('\n'))
  const config = { extends: '../../tsconfig.json', include: ['main.ts'] }
  writeFileSync(fromRoot(folder, 'tsconfig.json'), JSON.stringify(config))
  const { output } = await runNode(tsc('-p', folder, '--pretty', 'false'), { cwd: projectRoot, timeoutMs: 100_000 })
  // The later lines of an error are indented.
  errors = output.split(/^(?=\S)/m)
})

test.each(MISTAKES)('the compiler names the mistake in %s', (call, message) => {
  const line = program.indexOf(call) + 1
  expect(errors.filter(error => error.includes(`main.ts(${line},`))).toEqual([expect.stringMatching(message)])
})
