// The rules that hold for everything that stores a state: views, snapshot stores and aggregates.
import v8 from 'node:v8'
import { firstValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { withTraits } from '../../src/codec/encodings/traits.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import {
  aggregates,
  bytes,
  type Encoding,
  followWal,
  json,
  snapshotStore,
  structured,
  text,
  type Wal,
} from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { decodeSnapshot } from '../../src/segments/snapshots/snapshot-file.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { closeAfterEach, type LogOptions, openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { scrambled } from '../helpers/scrambled.js'
import { openInRole } from '../helpers/shared/roles.js'
import { walError } from '../helpers/waiting.js'

const SECRET = 'ann@example.org'
/** Enough for aggregates() to store the state of a key. */
const ENTRIES = 300
const REFUSAL = { code: 'WAL_INVALID_OPTION', message: expect.stringContaining("needs an 'encoding' for its state") }
const track = closeAfterEach(() => undefined)

type Log = Wal<string>
interface Code<State> {
  initial(): State
  evolve(state: State, event: string): State
  encoding?: Encoding<State> | undefined
}
type Load = <State>(wal: Log, fs: SimulatedFileSystem, code: Code<State>) => Promise<State>

/** Each continues from its stored state, if there is one, and stores the result. */
const loaders: Record<string, Load> = {
  'scanLog()': async (wal, _, code) => firstValueFrom(scanLog(wal, 'state', code)),
  async 'snapshotStore()'(wal, fileSystem, { initial, evolve, encoding }) {
    const store = snapshotStore('/log/snapshots/state', { fileSystem, encoding })
    let { state, index } = (await store.load(wal)) ?? { state: initial(), index: 0 }
    for await (const { data } of wal.replay({ from: index + 1 })) state = evolve(state, data)
    await store.save(wal, wal.lastIndex, state)
    return state
  },
  'aggregates()': async (wal, _, code) => (await aggregates(wal, { ...code, snapshots: 'state' }).load('k')).state,
}

async function open(fs: SimulatedFileSystem, encoding: Encoding<string>, options: LogOptions = {}): Promise<Log> {
  const wal = track(await openLog(fs, { reserveBytes: 0, ...options, encoding }))
  if (wal.lastIndex === 0) await wal.appendBatch(Array(ENTRIES).fill(SECRET), { key: 'k' })
  return wal
}

/** Loads the state in two lives of a program, and expects that the second applies no entry. */
async function restart<State>(load: Load, { evolve, ...code }: Code<State>, logEncoding = json<string>()) {
  const fs = new SimulatedFileSystem()
  let applied = 0
  const counting = (state: State, event: string) => {
    applied++
    return evolve(state, event)
  }
  async function live() {
    applied = 0
    await using wal = await open(fs, logEncoding)
    return await load(wal, fs, { ...code, evolve: counting })
  }
  await live()
  const state = await live()
  expect(applied).toBe(0)
  return { fs, state }
}

function stateFiles(fs: SimulatedFileSystem): Buffer[] {
  const has = (name: string) => fs.listSync('/log').includes(name)
  const directories = [...(has('states') ? ['/log/states'] : []), ...(has('snapshots') ? ['/log/snapshots/state'] : [])]
  return directories.flatMap(path => fs.listSync(path).map(name => Buffer.from(fs.contents(`${path}/${name}`))))
}
const hasSecret = (fs: SimulatedFileSystem) => stateFiles(fs).some(file => file.includes(SECRET))

const latest = { initial: () => '', evolve: (_: string, event: string) => event }

/** Like V8 from Node.js 27 on, it labels its format 16. */
function writeVersion16(): void {
  const { releaseBuffer } = v8.Serializer.prototype
  const spy = vi.spyOn(v8.Serializer.prototype, 'releaseBuffer').mockImplementation(function (this: v8.Serializer) {
    return releaseBuffer.call(this).fill(16, 1, 2)
  })
  onTestFinished(() => spy.mockRestore())
}

describe.each(Object.entries(loaders))('%s', (_, load) => {
  test.each([
    ['the default encoding', undefined],
    ['structured()', structured<Record<string, object>>()],
    ['an encoding that wraps structured()', scrambled(structured<Record<string, object>>())],
  ])('loads objects without a prototype as such, with %s', async (_, encoding) => {
    const bare = (fields: object) => Object.assign(Object.create(null), fields)
    const evolve = () => bare({ ['__proto__']: bare({ tea: 1 }), list: [new Map([[1, bare({})]])], plain: {} })
    const { state } = await restart(load, { initial: evolve, evolve, encoding })

    const { list, plain } = state
    const dictionaries = [state, Object.getOwnPropertyDescriptor(state, '__proto__')!.value, list[0].get(1)]
    expect(dictionaries.map(Object.getPrototypeOf)).toEqual([null, null, null])
    expect(Object.getPrototypeOf(plain)).toBe(Object.prototype)
  })

  test.each([
    ['a name of its own', scrambled(json<string>())],
    ['the name of a built-in one', { ...scrambled(json<string>()), name: 'json' }],
  ])('refuses to store a state by default if the log has a custom encoding with %s', async (_, encoding) => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs, encoding)
    await expect(load(wal, fs, latest)).rejects.toMatchObject(REFUSAL)
    // The refusal has claimed no name.
    expect(await load(wal, fs, { ...latest, encoding: scrambled(structured<string>()) })).toBe(SECRET)
    await wal.close()
    expect(stateFiles(fs)).not.toEqual([])
    expect(hasSecret(fs)).toBe(false)
  })

  test.each([
    ['an encoding that encrypts', scrambled(structured<string>()), false],
    ['structured()', structured<string>(), true],
  ])('stores the state of such a log with %s', async (_, encoding, isReadable) => {
    const { fs, state } = await restart(load, { ...latest, encoding }, scrambled(json<string>()))
    expect(state).toBe(SECRET)
    expect(hasSecret(fs)).toBe(isReadable)
  })

  test.each([bytes(), text(), structured()])('needs no encoding on a log with $name()', async encoding => {
    const counting = { initial: () => 0, evolve: (count: number) => count + 1 }
    expect((await restart(load, counting, encoding as Encoding<string>)).state).toBe(ENTRIES)
  })

  test.each([
    ['an ordinary state', () => ({})],
    ['a state without a prototype', () => Object.create(null)],
  ])("stores %s in V8's format 15 on a runtime that writes 16", async (_, initial) => {
    writeVersion16()
    const { fs } = await restart(load, { initial, evolve: initial })
    const versions = stateFiles(fs).map(file => (decodeSnapshot(file) as { state: Buffer }).state[1])
    expect(new Set(versions)).toEqual(new Set([15]))
  })
})

test("structured() stores an entry in V8's format 15 on a runtime that writes 16", () => {
  writeVersion16()
  expect(structured().encode({ user: 'ann' })[1]).toBe(15)
})

describe('the prototypes of a view', () => {
  test("structured() restores them from a snapshot's bytes, as in a manual recovery", async () => {
    const initial = () => Object.create(null)
    const { fs } = await restart(loaders['scanLog()']!, { initial, evolve: initial })
    const { state } = decodeSnapshot(stateFiles(fs)[0]!) as { state: Buffer }
    expect(Object.getPrototypeOf(structured().decode(state))).toBe(null)
  })

  test('a key named __proto__ is an ordinary one, also in the copy of update()', async () => {
    const wal = track(await openLog(undefined, { encoding: json<string>() }))
    const view = scanLog(wal, 'carts', {
      initial: (): Record<string, { tea?: number }> => Object.create(null),
      evolve(carts, user) {
        carts[user] ??= {}
        carts[user].tea = 1
        return carts
      },
    })
    await view.update(() => ['__proto__'])
    await view.update(carts => [Object.keys(carts).join().toUpperCase()])
    expect(Object.keys(await firstValueFrom(view))).toEqual(['__proto__', '__PROTO__'])
    expect({}).not.toHaveProperty('tea')
  })

  test('an object keeps a dictionary that is its prototype', async () => {
    const initial = () => Object.create(Object.assign(Object.create(null), { limit: 5 }))
    const { state } = await restart(loaders['scanLog()']!, { initial, evolve: state => state })
    expect([state.limit, state.toString]).toEqual([5, undefined])
  })

  test.each([
    ['json()', json<object>()],
    ['an encoding that wraps json()', scrambled(json<object>())],
  ])('an initial dictionary is refused with %s, which would give it a prototype', async (_, encoding) => {
    const code = { initial: (): object => ({ carts: Object.create(null) }), evolve: (state: object) => state, encoding }
    const { message } = await walError(restart(loaders['scanLog()']!, code), 'WAL_INVALID_OPTION')
    expect(message).toContain('state.carts without a prototype')
  })

  test('an initial dictionary is accepted with json() if an upcast removes its prototype again', async () => {
    const encoding = json<object>({ upcast: stored => Object.setPrototypeOf(stored, null) })
    const code = { initial: (): object => Object.create(null), evolve: (state: object) => state, encoding }
    expect(Object.getPrototypeOf((await restart(loaders['scanLog()']!, code)).state)).toBe(null)
  })
})

describe('a state that was stored in the clear', () => {
  const logEncoding = scrambled(json<string>())
  const encoding = scrambled(structured<string>())
  const inTheClear = async (name: string) =>
    (await restart(loaders[name]!, { ...latest, encoding: structured<string>() }, logEncoding)).fs

  test('is encrypted by a migration of its view, and is gone once the migration is removed', async () => {
    const fs = await inTheClear('scanLog()')
    const migration = { from: undefined, to: 1, encoding: structured(), migrate: (state: string) => state }
    for (const migrations of [[migration], []]) {
      await using wal = await open(fs, logEncoding)
      await wal.truncateBefore(ENTRIES + 1)
      const view = scanLog(wal, 'state', { ...latest, revision: 1, encoding, migrations })
      expect(await firstValueFrom(view)).toBe(SECRET)
    }
    expect(hasSecret(fs)).toBe(false)
  })

  test('is loaded by a store without an encoding, and replaced by one that encrypts', async () => {
    const fileSystem = await inTheClear('snapshotStore()')
    const wal = await open(fileSystem, logEncoding)
    const { position, state } = (await snapshotStore<string>('/log/snapshots/state', { fileSystem }).load(wal))!

    const store = snapshotStore('/log/snapshots/state', { fileSystem, encoding })
    await store.save(wal, position, state)
    await store.prune(wal)
    expect(await store.load(wal)).toMatchObject({ state: SECRET })
    expect(hasSecret(fileSystem)).toBe(false)
  })

  test('is computed again and replaced by aggregates() with an encoding', async () => {
    const fs = await inTheClear('aggregates()')
    const wal = await open(fs, logEncoding)
    expect(await loaders['aggregates()']!(wal, fs, { ...latest, encoding })).toBe(SECRET)
    await wal.close()
    expect(hasSecret(fs)).toBe(false)
  })
})

test('the view of a follower needs an encoding if the log has a custom one', async () => {
  const fileSystem = new SimulatedFileSystem()
  const encoding = scrambled(json<string>())
  await open(fileSystem, encoding)
  await using follower = await followWal('/log', { fileSystem, encoding })
  expect(() => scanLog(follower, 'state', { ...latest, directory: '/views' })).toThrow(expect.objectContaining(REFUSAL))
})

test.runIf(CAN_SHARE)('a shared log with a custom encoding refuses the default for a state', async () => {
  const { wal, owned } = await openInRole('a non-owner', { encoding: scrambled(json<string>()) })
  const saving = snapshotStore(`${wal.directory}/snapshots/state`).save(wal, 0, SECRET)
  await expect(saving).rejects.toMatchObject(REFUSAL)
  expect(() => scanLog(owned, 'state', latest)).toThrow(expect.objectContaining(REFUSAL))
  expect(() => aggregates(owned, { ...latest, snapshots: 'state' })).toThrow(expect.objectContaining(REFUSAL))
})

test('aggregates() warns, and stores no state that its encoding would change', async () => {
  const fs = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const wal = await open(fs, json<string>(), { logger })
  const initial = (): unknown => ({ since: new Date(0) })
  await loaders['aggregates()']!(wal, fs, { initial, evolve: initial, encoding: json() })
  await wal.close()
  expect(stateFiles(fs)).toEqual([])
  expect(lines.filter(({ level }) => level === 'warn')).toMatchObject([{ snapshots: 'state' }])
})

test('a snapshot above 4 GB is refused with the limit and a remedy', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await open(fileSystem, json<string>())
  // Nothing touches this buffer, so it takes no memory.
  const encode = withTraits(() => Buffer.allocUnsafeSlow(4_000_000_001), { ownsOutput: true })
  const store = snapshotStore('/large', { fileSystem, encoding: { name: 'large', encode, decode: () => 0 } })
  const { message } = await walError(store.save(wal, 1, 0), 'WAL_INVALID_ENTRY')
  expect(message).toMatch(/the limit is 4000000000\. Divide it/)
})
