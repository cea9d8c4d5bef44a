// Turns each runnable sample of the README and the testing guide into a Jest test, in both module modes.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { transformSync } from 'rolldown/utils'
import { here } from './lib.mjs'

const PAGES = ['README.md', 'docs/guides/testing.md']
const IMPORT = /^import (\{[^}]*\}) from (.*);$/gm

/** No sample has a handler that fails, and the warning about one must not stop its consumer. */
const RETRYING_CONSUMER = `
import { openMemoryWal } from 'walrus-wal/testing'

const wal = await openMemoryWal()
await wal.append('tea')
const consumer = wal.consumer('mail')
let calls = 0
function failOnce() {
  if (++calls === 1) throw new Error('busy')
}
await Promise.race([consumer.run(failOnce, { onError: 'retry' }), consumer.waitForCaughtUp()])
console.log(calls) // 2
await wal.close()`

const read = path => readFileSync(join(here, '../../..', path), 'utf8')
const stripTypes = source => transformSync('source.ts', source, { target: 'esnext' }).code

export async function writeSampleTests(project) {
  const helper = stripTypes(read('test/helpers/snippets.ts'))
  const { snippetsOf } = await import(`data:text/javascript,${encodeURIComponent(helper)}`)
  const samples = PAGES.flatMap(page => snippetsOf(page, read(page))).filter(({ run }) => run)

  for (const [number, sample] of [...samples, { name: 'a retry', code: RETRYING_CONSUMER }].entries()) {
    const source = testOf(sample)
    project.write(`jest-esm/sample-${number}.test.mjs`, source)
    project.write(`jest-cjs/sample-${number}.test.cjs`, source.replace(IMPORT, 'const $1 = require($2);'))
  }
}

/** The test runs in an empty directory, and compares what the sample prints with its comments. */
function testOf({ name, code }) {
  const program = stripTypes(code).replace('export {};', '')
  return `import { mkdtempSync } from 'node:fs';
import { format } from 'node:util';
${program.match(IMPORT).join('\n')}
${stripTypes(read('test/helpers/printed.ts')).replace(/^export /gm, '')}

async function sample(console) {
${program.replace(IMPORT, '')}
}

test('${name}', async () => {
  const lines = []
  process.chdir(mkdtempSync('sample-'))
  await sample({ log: (...values) => lines.push(format(...values)) }).finally(() => process.chdir('..'))
  expect(missingLines(${JSON.stringify(code)}, lines.join('\\n'))).toEqual([])
}, 60000)`
}
