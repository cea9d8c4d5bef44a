import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { join, posix } from 'node:path'
import { stripVTControlCharacters } from 'node:util'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { json, openWal } from 'walrus-wal'
import { startSink } from '../helpers/http-sink.js'
import { HAS_SQLITE } from '../helpers/platform.js'
import { missingLines, warningsIn } from '../helpers/printed.js'
import { runNode } from '../helpers/process.js'
import { fromRoot, projectRoot } from '../helpers/project.js'
import { projectFiles, readProjectFile } from '../helpers/project-files.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { workingDirectory } from '../helpers/samples/run-examples.js'

/** Paths in examples/, without the extension. test/docs/samples.long.test.ts runs the recipes. */
const examples = projectFiles().flatMap(path => /^examples\/(?!recipes\/|support\/)(.+)\.ts$/.exec(path)?.[1] ?? [])
const sourceOf = (name: string) => readProjectFile(`examples/${name}.ts`)

/** The programs that need no server, and what each prints on its second run. Their comments give the first run's output. */
const STANDALONE: Record<string, RegExp> = {
  '1-pipe-and-tail': /^1 tea\n2 milk\n3 honey\n4 tea\n5 milk\n6 honey\n$/,
  '2-replay': /^From index 5:\n5 kitchen 21\n6 cellar 12\n.*\n5 21\n4 18\n2 21\n1 18\n.*\n6 cellar\n$/,
  '3-rotation': /^receipt 6: tea\n(receipt .*\n){4}segment 1-3\nsegment 4-5\nsegment 6-8\nsegment 9-10\n$/,
  '4-projection': /^tea: 10\nmilk: 2\n$/,
  '6-recorder': /^2010-01-01: 2 readings, mean 4.500 °C\n2010-01-02: 2 readings, .*\n(entry [234]: .*\n){3}$/,
  'projections/sqlite-view': /^apples 10\nbread 2$/m,
  'exactly-once-ingestion/import-flights': /^skipped 20000 and appended 0\n$/,
  'durable-in-memory-state/search-index': /^note-1,note-2\n$/,
  'event-sourced-service/accounts': /^2 of 3 .*\n{ balance: 0, version: 6 }\n$/,
  'integrations/emmett': /^Confirmed now: nobody\nAt the table: \w+, \w+, \w+\n$/,
  'integrations/yjs': /^(Opened at .*\n){2}\n$/,
}

/** The programs that post to a URL. Each run sends `count` items that match `item`. */
const SENDERS = [
  { name: 'store-and-forward/sensor-buffer', args: ['1'], item: /freeBytes/g, count: 1 },
  { name: 'store-and-forward/webhook-outbox', args: [], item: /"item"/g, count: 3 },
  { name: 'integrations/otlp', args: [], item: /checkout/g, count: 1 },
]

let compiled: string
beforeAll(async () => {
  compiled = await compileExamples('unit')
})

/** Resolves with the program's output. If the program fails, it rejects with the output. */
async function run(name: string, cwd: string, ...args: string[]): Promise<string> {
  const { ended, output } = await runNode([join(compiled, `${name}.js`), ...args], { cwd, timeoutMs: 100_000 })
  if (ended !== 0) throw new Error(`${name} ended with ${ended}: ${output}`)
  return stripVTControlCharacters(output)
}

/** Runs a program twice, and then restores its log to the state after the first run. */
async function runAndRestore(name: string, log: string, ...args: string[]): Promise<string> {
  const cwd = workingDirectory()
  await run(name, cwd, ...args)
  cpSync(join(cwd, log), join(cwd, 'backup'), { recursive: true })
  await run(name, cwd, ...args)
  rmSync(join(cwd, log), { recursive: true })
  cpSync(join(cwd, 'backup'), join(cwd, log), { recursive: true })
  return cwd
}

it('runs every example, here or in an integration test', () => {
  const integrationTests = projectFiles().filter(path =>
    /^test\/(examples|docs)\/.+\.integration\.test\.ts$/.test(path),
  )
  const integrationCode = integrationTests.map(readProjectFile).join()
  const reached = new Set([
    ...Object.keys(STANDALONE),
    ...SENDERS.map(({ name }) => name),
    ...examples.filter(name => new RegExp(`'${name}\\.[jt]s'`).test(integrationCode)),
  ])
  // The loop also visits the modules that it adds.
  for (const name of reached) {
    for (const [, path] of sourceOf(name).matchAll(/from '(\..+)\.js'/g)) reached.add(posix.join(name, '..', path!))
  }
  expect(examples).toContain('1-pipe-and-tail')
  expect(examples.filter(name => !reached.has(name))).toEqual([])
})

it('lists every example in the README', () => {
  const readme = readFileSync(fromRoot('examples/README.md'), 'utf8')
  expect(examples.filter(name => !readme.includes(`(${name}.ts)`))).toEqual([])
})

it('lists every recipe in its guide', () => {
  const guide = readFileSync(fromRoot('docs/guides/recipes.md'), 'utf8')
  expect(readdirSync(fromRoot('examples/recipes')).filter(name => !guide.includes(`/recipes/${name})`))).toEqual([])
})

it('kills and resumes an import with npm start', async () => {
  const { ended, output } = await runNode(['scripts/demo.mjs'], { cwd: projectRoot, timeoutMs: 100_000 })
  expect(ended, output).toBe(0)
})

it.for(Object.entries(STANDALONE))(
  '%s prints its documented output, and continues on a second run',
  async ([name, second], { skip }) => {
    skip(!HAS_SQLITE && sourceOf(name).includes('node:sqlite'), 'needs node:sqlite')
    const cwd = workingDirectory()
    const first = await run(name, cwd)
    expect(missingLines(sourceOf(name), first), first).toEqual([])
    const again = await run(name, cwd)
    expect(again).toMatch(second)
    expect(warningsIn(first + again)).toEqual([])
  },
)

it('4-projection continues from the snapshot of a restored log', async () => {
  const cwd = await runAndRestore('4-projection', 'data/shop')
  expect(await run('4-projection', cwd)).toBe('tea: 10\nmilk: 2\n')
})

it.runIf(HAS_SQLITE)('projections/sqlite-view refuses a restored log until its view is deleted', async () => {
  const name = 'projections/sqlite-view'
  const cwd = await runAndRestore(name, 'data/sales')
  // These runs append too, so the log first reaches the view's index again, and then passes it.
  await expect(run(name, cwd)).rejects.toThrow('WAL_TRUNCATED')
  await expect(run(name, cwd)).rejects.toThrow('WAL_TRUNCATED')

  const data = join(cwd, 'data')
  for (const file of readdirSync(data)) if (file.startsWith('sales.db')) rmSync(join(data, file), { recursive: true })
  expect(await run(name, cwd)).toMatch(/^apples 20\nbread 4$/m)
})

it.each(['recipes/encryption', 'recipes/raft'])('%s starts afresh on a second run', async name => {
  const cwd = workingDirectory()
  const first = await run(name, cwd)
  expect(await run(name, cwd)).toBe(first)
})

it.runIf(HAS_SQLITE)('projections/sqlite-view does not count a deletion as a sale', async () => {
  const cwd = workingDirectory()
  const wal = await openWal(join(cwd, 'data/sales'), { encoding: json() })
  await wal.append({ product: 'apples', quantity: 1 }, { key: 'customer-7' })
  await wal.deleteKey('customer-7', { type: 'Erased' })
  await wal.close()
  expect(await run('projections/sqlite-view', cwd)).toContain('apples 6\nbread 1\n')
})

it('integrations/emmett lists the confirmed guests after a restart', async () => {
  const cwd = workingDirectory()
  const [, confirmed] = /Confirmed now: (.*)/.exec(await run('integrations/emmett', cwd))!
  expect(await run('integrations/emmett', cwd)).toContain(`At the table: ${confirmed}\n`)
})

it.each(SENDERS)('$name sends only its new data on a second run', async ({ name, args, item, count }) => {
  const sink = await startSink()
  const cwd = workingDirectory()
  for (let n = 0; n < 2; n++) expect(warningsIn(await run(name, cwd, sink.url, ...args))).toEqual([])
  expect(sink.stored.join().match(item)).toHaveLength(2 * count)
})

it('store-and-forward/sensor-buffer reuses no id after a restore', async () => {
  const name = 'store-and-forward/sensor-buffer'
  const sink = await startSink()
  const cwd = await runAndRestore(name, 'data/sensor-buffer', sink.url, '1')
  await run(name, cwd, sink.url, '1')
  expect(new Set(sink.stored.map(body => JSON.parse(body).readings[0].id)).size).toBe(3)
})

it('support/sink accepts and prints a request', async () => {
  const sink = spawn(process.execPath, [join(compiled, 'support/sink.js'), '0'])
  onTestFinished(() => void sink.kill())
  const [url] = /http:\S+/.exec(String(await once(sink.stdout, 'data')))!
  const printed = once(sink.stdout, 'data')
  const response = await fetch(url, { method: 'POST', headers: { 'content-type': 'application/json' }, body: '[1]' })
  expect([response.status, String(await printed)]).toEqual([200, 'POST / [1]\n'])
})

it('gives the true line counts of the compared programs in the benchmark results', () => {
  const cells = readProjectFile('bench/results/README.md').matchAll(
    /\[(\d+)\]\([./]+examples\/(comparison\/.+?)\.ts\)/g,
  )
  const stated = Object.fromEntries(Array.from(cells, ([, count, name]) => [name, Number(count)]))
  const countLines = (name: string) => sourceOf(name).match(/^ *(?!\/\/)\S/gm)!.length
  const compared = examples.filter(name => name.startsWith('comparison/'))
  expect(compared).toHaveLength(4)
  expect(stated).toEqual(Object.fromEntries(compared.map(name => [name, countLines(name)])))
})
