import { describe, expect, test } from 'vitest'
import { inspectWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { followWal, json, text } from '../../../src/index.js'
import { collectData } from '../../helpers/log-fixture.js'
import { type BytesWal, closeAfterEach, directory, openBytes, openLog } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

const track = closeAfterEach()
const asJson = { encoding: json<{ n: number }>() }

async function createUnused(options = {}): Promise<SimulatedFileSystem> {
  const fs = new SimulatedFileSystem()
  await (await openBytes(fs, options)).close()
  return fs
}

async function expectToStoreJson(fs: SimulatedFileSystem): Promise<void> {
  const wal = await openLog(fs, asJson)
  await wal.append({ n: 1 })
  await wal.close()

  const follower = track(await followWal(directory, { encoding: 'stored', fileSystem: fs }))
  expect(await collectData(follower.replay())).toEqual([{ n: 1 }])
  expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ findings: [] })
  await walError(openBytes(fs), 'WAL_MISMATCH')
}

describe('a log with the default encoding that has never had an entry', () => {
  test.for([{}, { format: 'ndjson' }, { startIndex: 100 }])('takes another, with %o', async options => {
    await expectToStoreJson(await createUnused(options))
  })

  test('reports a clean start when it takes another', async () => {
    const wal = track(await openLog(await createUnused(), asJson))
    expect(wal.recoveryReport.clean).toBe(true)
  })

  test('takes another after attempts that have crashed', async () => {
    let fs = new SimulatedFileSystem()
    for (const seed of [1, 2, 3]) {
      await openBytes(fs)
      fs = fs.kill({ seed })
    }
    await expectToStoreJson(fs)
  })

  test('takes another after attempts that have rotated, synced and read it', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await openBytes(fs)
    await wal.rotate()
    await wal.sync()
    await wal.consumer('mailer').checkpoint()
    await expect(wal.append({ n: 1 } as never)).rejects.toThrow('json()')
    await wal.close()
    await expectToStoreJson(fs)
  })

  test('takes only one other', async () => {
    const fs = await createUnused()
    await (await openLog(fs, asJson)).close()
    await walError(openLog(fs, { encoding: text() }), 'WAL_MISMATCH')
  })

  test('stays usable if the power fails at any step of the change', async () => {
    const counted = await createUnused()
    const before = counted.operations
    track(await openLog(counted, asJson))
    const steps = counted.operations - before

    for (let step = 1; step < steps; step++) {
      const fs = await createUnused()
      fs.crashAt(fs.operations + step)
      await openLog(fs, asJson).catch(() => expect(fs.crashed).toBe(true))
      await expectToStoreJson(fs.crashImage({ seed: step }))

      // The encoding that the manifest names opens too, and a repair would find it in the segment.
      const fileSystem = fs.crashImage({ seed: step })
      const { encoding } = await inspectWal(directory, { fileSystem })
      if (encoding !== 'bytes') continue
      await (await openBytes(fileSystem)).close()
      for (const name of await fileSystem.list(directory))
        if (name.endsWith('.wal')) expect(fileSystem.contents(`${directory}/${name}`).includes('json')).toBe(false)
    }
  })

  test.for(['binary', 'ndjson'] as const)('goes on serving bytes to a follower that is open (%s)', async format => {
    const fs = await createUnused({ format })
    const tail = track(await followWal(directory, { fileSystem: fs })).tail()
    await track(await openLog(fs, asJson)).append({ n: 1 })
    expect(String((await tail.next()).value?.data)).toBe('{"n":1}')
  })
})

describe('a log with the default encoding keeps it', () => {
  const changes: Record<string, (wal: BytesWal) => Promise<unknown>> = {
    'is still there': async () => undefined,
    'was deleted': wal => wal.truncateBefore(2),
    'was truncated': wal => wal.truncateAfter(0),
    'was removed by reset()': wal => wal.reset(1),
  }

  describe.for(['close()', 'a crash'])('after %s', ending => {
    test.for(Object.entries(changes))('if its only entry %s', async ([, change]) => {
      const fs = new SimulatedFileSystem()
      const wal = await openBytes(fs)
      await wal.append('a')
      await change(wal)
      if (ending === 'close()') await wal.close()
      const fileSystem = fs.crash({ seed: 1 })

      await walError(openLog(fileSystem, asJson), 'WAL_MISMATCH')
      expect(await inspectWal(directory, { fileSystem })).toMatchObject({ encoding: 'bytes' })
    })
  })
})
