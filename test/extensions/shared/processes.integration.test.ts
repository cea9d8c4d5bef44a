import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, chownSync, cpSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { health } from '../../../src/index.js'
import { requireRoot } from '../../helpers/machine.js'
import { IS_LINUX } from '../../helpers/platform.js'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'
import { dataOf, sharedFixture } from '../../helpers/shared/fixture.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { walError } from '../../helpers/waiting.js'

const eventually = <T>(check: () => T | Promise<T>) => vi.waitFor(check, { timeout: 100_000, interval: 20 })

beforeAll(assertBuildIsFresh)

/** Runs member.mjs. `greeting` is 'ready' or an error code. */
async function start([command, ...args]: string[]) {
  const child = spawn(command!, args, { stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(child, 'close')
  const kill = () => {
    child.kill('SIGKILL')
    return exited
  }
  onTestFinished(async () => void (await kill()))
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
  const read = async () => (await lines.next()).value as string
  const ask = (line: string) => {
    child.stdin.write(`${line}\n`)
    return read()
  }
  return { child, kill, ask, read, exited, greeting: await read() }
}

const startMember = (directory: string) =>
  start([process.execPath, fromRoot('test/extensions/shared/member.mjs'), fromRoot('dist'), directory])

it('keeps a worker with onOwner alive until close(), so that it takes over', async () => {
  const { directory } = sharedFixture()
  const startWorker = () =>
    start([process.execPath, fromRoot('test/extensions/shared/standby.mjs'), fromRoot('dist'), directory])
  const first = await startWorker()
  expect(await first.read()).toBe('owner')
  const standby = await startWorker()
  // By the time that another process has started, an idle one would have exited.
  await startWorker().then(({ kill }) => kill())
  expect([first.child.exitCode, standby.child.exitCode]).toEqual([null, null])

  await first.kill()
  expect(await standby.read()).toBe('owner')
  standby.child.kill('SIGTERM')
  expect(await standby.exited).toEqual([0, null])
})

it('times out and fails health() while the owner is frozen, also in an idle process', async () => {
  const { directory, share } = sharedFixture()
  const owner = await startMember(directory)
  const join = () => eventually(() => share({ timeoutMs: 2000 }))
  const [busy, idle] = [await join(), await join()]
  owner.child.kill('SIGSTOP')
  await eventually(() => expect(stateOf(owner.child.pid!)).toBe('T'))
  await Promise.all([
    walError(busy.append('sent'), 'WAL_OUTCOME_UNKNOWN'),
    walError(busy.version('k'), 'WAL_TIMEOUT'),
    eventually(() => expect(health(idle).reasons).toEqual([expect.stringContaining('may be frozen')])),
  ])
  expect([health(busy).ok, busy.isOwner, idle.isOwner]).toEqual([false, false, false])
  owner.child.kill('SIGCONT')
  await eventually(() => expect([health(busy).ok, health(idle).ok]).toEqual([true, true]))
  await eventually(async () => expect(await dataOf(idle)).toEqual(['sent']))
})

it('fails no call of a process that is blocked until the owner has closed and exited', async () => {
  const { directory, share } = sharedFixture()
  const owner = await startMember(directory)
  const client = await share()
  const appends = [client.append(1)]
  await new Promise(setImmediate)
  // This runs just before the second append is written to the socket.
  setImmediate(() => {
    owner.child.kill('SIGTERM')
    while (stateOf(owner.child.pid!) !== 'Z') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10)
  })
  appends.push(client.append(2))
  expect(await Promise.all(appends)).toEqual([1, 2])
  expect(await dataOf(client)).toEqual([1, 2])
})

it('serves the others and closes while a client is frozen', async () => {
  const { directory, share } = sharedFixture()
  const owner = await share()
  const frozen = await startMember(directory)
  frozen.child.kill('SIGSTOP')
  expect(await owner.append(1)).toBe(1)
  await owner.close()
  frozen.child.kill('SIGCONT')
  expect(await frozen.ask('append')).toBe('2')
})

it.runIf(IS_LINUX)('shares a volume between containers of users in its group, and refuses other users', async () => {
  requireRoot('unshare', 'setpriv', 'mount')
  const { directory: volume } = sharedFixture()
  const root = dirname(volume)
  const group = 40_000
  // Other users may have no access to the repository.
  for (const path of ['dist', 'package.json', 'test/extensions/shared/member.mjs', 'node_modules/@koromix'])
    cpSync(fromRoot(path), join(root, path), { recursive: true })
  cpSync(process.execPath, join(root, 'node'), { dereference: true })
  chmodSync(root, 0o755)
  mkdirSync(volume)
  chownSync(volume, 0, group)
  chmodSync(volume, 0o2775)

  function startContainer(uid: number, gid = group) {
    const mountPoint = join(root, `mount-${uid}`)
    mkdirSync(mountPoint)
    return start([
      ...['unshare', '--mount', '--pid', '--net', '--ipc', '--mount-proc', '--kill-child'],
      ...['sh', '-c', 'mount --bind "$1" "$2" && shift 2 && exec "$@"', 'sh', volume, mountPoint],
      ...['setpriv', `--reuid=${uid}`, `--regid=${gid}`, '--clear-groups', '--pdeathsig=KILL'],
      ...[join(root, 'node'), join(root, 'test/extensions/shared/member.mjs'), join(root, 'dist'), mountPoint],
    ])
  }

  const [first, second] = [await startContainer(40_001), await startContainer(40_002)]
  expect([await first.ask('append'), await second.ask('append'), await first.ask('count')]).toEqual(['1', '2', '2'])
  expect([await first.ask('owner'), await second.ask('owner')]).toEqual(['true', 'false'])
  expect((await startContainer(40_003, 40_003)).greeting).toBe('WAL_IO')

  // What a crash leaves while the socket is being created.
  mkdirSync(join(volume, 'socket.tmp'), { mode: 0o700 })
  writeFileSync(join(volume, 'socket.tmp/bound'), '')
  await first.kill()
  expect([await second.ask('count'), await second.ask('append'), await second.ask('owner')]).toEqual(['2', '3', 'true'])
  const third = await startContainer(40_004)
  expect(await second.ask('close')).toBe('closed')
  expect([await third.ask('append'), await third.ask('count')]).toEqual(['4', '4'])
})

/** T is stopped, and Z has exited. */
function stateOf(pid: number): string {
  // The model of macOS hides /proc from this process.
  const stat = execFileSync('cat', [`/proc/${pid}/stat`], { encoding: 'utf8' })
  return stat.replace(/^.*\) /s, '')[0]!
}
