import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterEach, beforeAll, beforeEach, expect, it } from 'vitest'
import { inspectWal } from '../../../src/extensions/admin/index.js'
import { requireRoot } from '../../helpers/machine.js'
import { openBytes } from '../../helpers/open-log.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { execFileSync, spawnSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

let root: string
beforeAll(() => {
  requireRoot('unshare', 'ldd', 'flock')
  assertBuildIsFresh()
})
beforeEach(() => {
  root = tempDirectory('container')
})
afterEach(() => rmSync(root, { recursive: true }))

/** Appends one entry and prints its index or an error code. Exits without closing the log when stdin ends. */
const WRITER = `
  const [library, directory] = process.argv.slice(1)
  import(library)
    .then(async ({ openWal }) => (await openWal(directory)).append('entry'))
    .then(String, error => error.code)
    .then(console.log)
  process.stdin.resume().on('end', () => process.exit())`

async function startWriter(unshare: string[], library: string, directory: string) {
  const child = spawn('unshare', [...unshare, '-e', WRITER, library, directory], { stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(child, 'exit')
  const { value: output } = await createInterface(child.stdout)[Symbol.asyncIterator]().next()
  const crash = async () => {
    child.stdin.end()
    await exited
  }
  return { output, crash, [Symbol.asyncDispose]: crash }
}

it('locks the log in a root that contains only Node.js and the installed package', async () => {
  const copy = (from: string, to = from) => cpSync(from, join(root, to), { recursive: true, dereference: true })
  copy(process.execPath, 'node')
  for (const library of execFileSync('ldd', [process.execPath], { encoding: 'utf8' }).match(/\/\S+/g) ?? [])
    copy(library)
  for (const path of ['dist', 'package.json']) copy(fromRoot(path), path)
  const start = (library = '/dist/index.js') => startWriter([`--root=${root}`, '/node'], library, '/log')
  const directory = join(root, 'log')

  await using withoutKoffi = await start()
  expect(withoutKoffi.output).toBe('WAL_IO')

  copy(fromRoot('node_modules/@koromix'), 'node_modules/@koromix')
  await using first = await start()
  expect(first.output).toBe('1')
  await using second = await start('/dist/index.cjs')
  expect(second.output).toBe('WAL_LOCKED')
  expect(spawnSync('flock', ['-n', join(directory, 'lock'), 'true']).status).toBe(1)
  await walError(openBytes(directory), 'WAL_LOCKED')

  // koffi and flock(1) take the same kind of lock, so no override is needed after a crash.
  await first.crash()
  await using wal = await openBytes(directory)
  expect(wal.lastIndex).toBe(1)
})

it('distinguishes a live writer in another container from a dead one', async () => {
  const container = ['--fork', '--pid', '--mount-proc', process.execPath]
  const library = fromRoot('dist/index.js')
  const inspectFromContainer = () => {
    const program = `import(process.argv[1]).then(m => m.inspectWal(process.argv[2])).then(JSON.stringify).then(console.log)`
    return JSON.parse(
      execFileSync('unshare', [...container, '-e', program, fromRoot('dist/admin.js'), root], { encoding: 'utf8' }),
    )
  }
  await using writer = await startWriter(container, library, root)
  for (const found of [await inspectWal(root), inspectFromContainer()])
    expect(found).toMatchObject({ lockedBy: { pid: 1 }, writer: { state: 'open' } })
  await writer.crash()
  for (const found of [await inspectWal(root), inspectFromContainer()])
    expect([found.lockedBy, found.writer.state]).toEqual([undefined, 'crashed'])
})
