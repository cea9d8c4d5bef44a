import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { openWal } from '../../src/index.js'

it('reports WAL_IO, and no truncation, if it cannot read the producers of a log without entries', async () => {
  const fileSystem = new SimulatedFileSystem()
  const first = await openWal('/log', { fileSystem })
  await first.appendBatch([], { producer: { id: 'p', sequence: 1 } })
  await first.close()

  // From here on, so that the key index cannot load in the background.
  const debug = (_: object, message: string) => {
    if (message === 'log opened') fileSystem.failNth(1, { sticky: true, filter: ({ kind }) => kind === 'read' })
  }
  const wal = await openWal('/log', { fileSystem, logger: { debug, info: debug, warn() {}, error() {} } })
  await expect(wal.producers()).rejects.toMatchObject({ code: 'WAL_IO' })
  fileSystem.clearFaults()
  await wal.close()
})
