import { spawn } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { afterEach, expect, it, onTestFinished, vi } from 'vitest'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { scanLog } from '../../src/rxjs.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { program } from '../helpers/cli/shell.js'
import { Gate, intercept } from '../helpers/jetstream/connections.js'
import { eventually, openWriter, uniqueName } from '../helpers/jetstream/logs.js'
import { oneServer } from '../helpers/jetstream/one-server.js'
import { killProcess } from '../helpers/jetstream/server.js'
import { assertBuildIsFresh } from '../helpers/project.js'

const nats = oneServer()
useWorkingDirectory()
afterEach(() => void vi.restoreAllMocks())

async function newLog(connection = nats.nc) {
  const name = uniqueName()
  const wal = await openWriter(connection, name)
  await wal.append('an entry')
  await firstValueFrom(scanLog(wal, 'all', { initial: () => '', evolve: () => 'a state' }))
  return { wal, url: `nats://127.0.0.1:${nats.server.port}/${name}` }
}

it.for(['monday', 'tuesday'])('deletes what a killed backup has left, when the next one is %s', async next => {
  assertBuildIsFresh()
  const { url } = await newLog()
  // The process kills itself instead of publishing the backup.
  const preload = `import fs from 'node:fs'
    for (const [api, name] of [[fs, 'rename'], [fs, 'renameSync'], [fs.promises, 'rename']]) {
      const rename = api[name]
      api[name] = (from, to, ...rest) => to.endsWith('monday') ? process.kill(process.pid, 'SIGKILL') : rename(from, to, ...rest)
    }`
  const args = ['--import', `data:text/javascript,${encodeURIComponent(preload)}`, program, 'backup', url, 'monday']
  const child = spawn(process.execPath, args, { stdio: 'ignore' })
  onTestFinished(() => killProcess(child))
  await eventually(() => child.signalCode !== null || child.exitCode !== null)
  expect(child.signalCode).toBe('SIGKILL')
  const left = readdirSync('.').find(name => name.endsWith('.tmp'))!
  expect((await walrus(`restore ${left} restored`)).status).toBe(1)

  expect((await walrus(`backup ${url} ${next}`)).status).toBe(0)
  expect(readdirSync('.')).toEqual([next])
})

it('leaves a running backup and unrelated directories alone', async () => {
  const gate = new Gate()
  const connection = intercept(nats.nc, (subject, send) => (subject.includes('WALS') ? gate.pass().then(send) : send()))
  const { wal, url } = await newLog(connection)
  mkdirSync('empty.tmp')
  gate.isClosed = true
  const running = wal.backup('monday')
  await eventually(() => gate.waiting)
  cpSync('monday.tmp', 'kept.tmp', { recursive: true })

  expect((await walrus(`backup ${url} tuesday`)).status).toBe(0)
  expect((await walrus(`backup ${url} monday`)).err).toContain('is in progress')
  gate.open()
  await running
  expect(readdirSync('.')).toEqual(['empty.tmp', 'kept.tmp', 'monday', 'tuesday'])
  expect((await walrus('verify monday')).status).toBe(0)
})

it.for(['an entry', 'a state'])('publishes no backup in which the disk has changed %s', async content => {
  const { url } = await newLog()
  function damageCopy(): void {
    for (const entry of readdirSync('.', { recursive: true, withFileTypes: true })) {
      const path = `${entry.parentPath}/${entry.name}`
      if (!entry.isFile() || !existsSync(path) || path.includes('lock')) continue
      const bytes = readFileSync(path)
      if (bytes.includes(content))
        writeFileSync(path, bytes.fill('?', bytes.indexOf(content), bytes.indexOf(content) + 1))
    }
  }
  const { list } = nodeFileSystem
  vi.spyOn(nodeFileSystem, 'list').mockImplementation(path => {
    damageCopy()
    return list(path)
  })

  expect(await walrus(`backup ${url} monday`)).toMatchObject({
    status: 1,
    err: expect.stringContaining('could not be read back intact'),
  })
  expect(readdirSync('.')).toEqual([])
})
