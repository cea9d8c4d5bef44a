import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { Consumer } from '../../helpers/consumer.js'
import { LanguageServer } from '../../helpers/language-server.js'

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

describe('hovering in a program that uses the installed package', () => {
  it.each([
    ["openWal('", /WAL_LOCKED/],
    ['append(', /WAL_ENTRY_TOO_LARGE/],
    ['SimulatedFileSystem()', /crash/i],
    ['observe(wal)', /subscri/i],
  ])('shows the documentation of %s', async (text, expected) => {
    expect(await server.hoverOver(join(consumer.directory, 'program.ts'), text)).toMatch(expected)
  })
})
