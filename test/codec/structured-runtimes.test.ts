/* Bun's v8.serialize() has a format of its own. These tests imitate its header. */
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { shareWal } from '../../src/extensions/shared/index.js'
import { type Encoding, followWal, json, openWal, snapshotStore, structured } from '../../src/index.js'
import { builtin } from '../../src/util/builtins.js'
import { tempDirectory } from '../helpers/temp-directory.js'

type Runtime = 'Node.js' | 'Bun'

const v8 = builtin('v8')
const { serialize, deserialize } = v8
const BUN_HEADERS = { 'its version': Buffer.of(14, 0, 0, 0), 'its envelope': Buffer.from('\xffBUN\x01', 'latin1') }
const value = new Map([['tea', 1]])
const refusal = { code: 'WAL_MISMATCH', message: expect.stringMatching(/runtime.*Bun.*json\(\)/) }

function switchTo(runtime: Runtime, header = BUN_HEADERS['its version']): void {
  vi.restoreAllMocks()
  if (runtime === 'Node.js') return
  vi.spyOn(v8, 'serialize').mockImplementation(data => Buffer.concat([header, serialize(data)]))
  vi.spyOn(v8, 'deserialize').mockImplementation(bytes => deserialize((bytes as Buffer).subarray(header.length)))
  onTestFinished(() => switchTo('Node.js'))
}

/** Writes a log, and a snapshot of another log that has `json()`. */
async function write(encoding: Encoding<unknown>) {
  const root = tempDirectory('runtimes')
  const log = join(root, 'log')
  await using wal = await openWal(log, { encoding })
  await wal.append(value)

  const orders = await openWal(join(root, 'orders'), { encoding: json() })
  onTestFinished(() => orders.close())
  await snapshotStore(join(root, 'snapshots'), { encoding }).save(orders, await orders.append(1), value)
  return {
    log,
    orders,
    snapshots: (encoding?: Encoding<unknown>) => snapshotStore(join(root, 'snapshots'), { encoding }),
  }
}

const OPENERS = {
  'openWal()': (log: string) => openWal(log, { encoding: structured() }),
  'followWal()': (log: string) => followWal(log, { encoding: structured() }),
  "followWal() with 'stored'": (log: string) => followWal(log, { encoding: 'stored' }),
  ...(process.platform !== 'win32' && { 'shareWal()': (log: string) => shareWal(log, { encoding: structured() }) }),
}

describe.each<[Runtime, Runtime, string]>([
  ['Node.js', 'Bun', 'structured'],
  ['Bun', 'Node.js', 'structured-bun'],
])('what %s has written is refused by %s', (writer, reader, name) => {
  test.each(Object.entries(OPENERS))('in %s', async (_call, open) => {
    switchTo(writer)
    expect(structured().name).toBe(name)
    const { log } = await write(structured())
    switchTo(reader)
    await expect(open(log)).rejects.toMatchObject(refusal)
  })

  test('in load(), and prune() deletes nothing', async () => {
    switchTo(writer)
    const { orders, snapshots } = await write(structured())
    switchTo(reader)
    await expect(snapshots().load(orders)).rejects.toMatchObject(refusal)
    expect(await snapshots().prune(orders)).toEqual({ deleted: [], retainFrom: 1 })
  })
})

describe.each(Object.entries(BUN_HEADERS))("what Bun has written after %s, and named 'structured'", (_, header) => {
  function writeEarlier() {
    switchTo('Bun', header)
    return write({ ...structured(), name: 'structured' })
  }

  test('is read by Bun under that name', async () => {
    const { log, orders, snapshots } = await writeEarlier()
    const encoding = { ...structured(), name: 'structured' }
    await using wal = await openWal(log, { encoding })
    expect((await wal.get(1)).data).toEqual(value)
    expect((await snapshots(encoding).load(orders))?.state).toEqual(value)
  })

  test('fails on Node.js with an error that names the cause', async () => {
    const { log } = await writeEarlier()
    switchTo('Node.js')
    await using wal = await openWal(log, { encoding: structured() })
    await expect(wal.get(1)).rejects.toThrow(/runtime.*Bun.*json\(\)/)
  })
})
