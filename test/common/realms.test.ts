import { runInNewContext } from 'node:vm'
import { describe, expect, it, vi } from 'vitest'
import type { FileSystem } from '../../src/common/backend/file-system.js'
import { ProcessWarnings } from '../../src/common/process-warnings.js'
import { restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { json, openWal, structured } from '../../src/index.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { MemoryStore } from '../helpers/ship/memory-store.js'
import { walError } from '../helpers/waiting.js'

const keep = closeAfterEach()

/** Jest runs code in a separate realm, so objects created by Node.js fail instanceof checks. */
describe('objects from another realm', () => {
  it('wraps a file system error in WAL_IO', async () => {
    const caughtError = runInNewContext(
      `Object.assign(new Error('ENOTDIR: not a directory'), { code: 'ENOTDIR', errno: -20 })`,
    )
    const disk = new SimulatedFileSystem()
    const fs: FileSystem = Object.assign(disk, { stat: () => Promise.reject(caughtError) })
    const error = await walError(openLog(fs), 'WAL_IO')
    expect(error.message).toMatch(/^ENOTDIR: not a directory while opening \/log/)
    expect(error.cause).toBe(caughtError)
  })

  it('prints a warning', async () => {
    const printed = new Promise(resolve => process.once('warning', resolve))
    vi.stubGlobal('Error', runInNewContext('Error'))
    try {
      new ProcessWarnings().print('warn', { log: 'a' }, 'lost')
    } finally {
      vi.unstubAllGlobals()
    }
    expect(await printed).toMatchObject({ name: 'WalrusWarning', message: 'lost (a)' })
  })

  it('accepts a Date as a timestamp', async () => {
    const wal = keep(await openLog())
    await wal.append('of a file', { timestamp: runInNewContext('new Date(5000)') })
    expect((await wal.get(1)).timestamp).toBe(5000)
  })

  it('accepts a Uint8Array as an encryption key', async () => {
    const key = () => runInNewContext('new Uint8Array(32)')
    const [fileSystem, store] = [new SimulatedFileSystem(), new MemoryStore()]
    const wal = keep(await openLog(fileSystem))
    await wal.append('secret')
    await (await shipWal(wal, store, { encryption: { keyId: 'a', key } })).close()
    expect(await restoreWal(store, '/restored', { encryptionKey: key, fileSystem })).toMatchObject({ lastIndex: 1 })
  })
})

it.each([json(), structured()])('$name() refuses data with a promise that is not native', async encoding => {
  class LibraryPromise {
    state = 'pending'
    then() {}
  }
  class SerializablePromise extends LibraryPromise {
    toJSON = () => ({ isFulfilled: false })
  }
  const wal = keep(await openWal('/log', { encoding, fileSystem: new SimulatedFileSystem() }))
  for (const user of [new LibraryPromise(), new SerializablePromise()])
    await walError(wal.append({ user }), 'WAL_INVALID_ENTRY')
})
