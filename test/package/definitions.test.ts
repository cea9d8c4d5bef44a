import { realpathSync } from 'node:fs'
import { join, relative } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { Consumer } from '../helpers/consumer.js'
import { LanguageServer } from '../helpers/language-server.js'

const PROGRAM = `import { type Entry, lines, openWal } from 'walrus-wal'
import { SimulatedFileSystem } from 'walrus-wal/testing'
import { observe } from 'walrus-wal/rxjs'

const wal = await openWal('orders', { fileSystem: new SimulatedFileSystem() })
await wal.append('a')
for await (const entry of wal.replay()) show(entry)
observe(wal).subscribe(show)
process.stdin.pipe(lines())
function show(entry: Entry): void {}
`

let consumer: Consumer
let server: LanguageServer
beforeAll(async () => {
  consumer = new Consumer()
  for (const name of ['rxjs', '@types/node']) consumer.addPackageWithDependencies(name)
  consumer.write('tsconfig.json', '{ "compilerOptions": { "module": "nodenext", "types": ["node"] } }')
  consumer.write('program.ts', PROGRAM)
  server = new LanguageServer(consumer.directory)
  await server.start()
})
afterAll(async () => {
  await server.stop()
  consumer.remove()
})

describe('"go to definition" in a program that uses the installed package', () => {
  it.each([
    ["openWal('", 'src/api/open.ts', /^export (async )?function openWal\b/],
    ['append(', 'src/core/types.ts', /^append\(/],
    ['replay(', 'src/core/types.ts', /^replay\(/],
    ['Entry):', 'src/core/types.ts', /^export interface Entry\b/],
    ['lines()', 'src/streams/lines.ts', /^export function lines\b/],
    ['SimulatedFileSystem()', 'src/testing/simulated.ts', /^export class SimulatedFileSystem\b/],
    ['observe(wal)', 'src/streams/rxjs/observe.ts', /^export function observe\b/],
  ])('resolves %s to %s', async (text, file, expected) => {
    const { path, line } = await server.definitionOf(join(consumer.directory, 'program.ts'), text)
    const installed = realpathSync(join(consumer.directory, 'node_modules', 'walrus-wal'))
    expect({ file: relative(installed, realpathSync(path)), line }).toEqual({
      file,
      line: expect.stringMatching(expected),
    })
  })
})
