import { expect, it, onTestFinished, vi } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { EntryScanner } from '../../../src/segments/reading/entry-scanner.js'
import { ProducerReader } from '../../../src/segments/reading/producers.js'
import { ScanFailure } from '../../../src/segments/reading/scan.js'
import { openStore } from '../../../src/segments/recovery/open-store.js'
import { openLog } from '../../helpers/open-log.js'
import { storeContext } from '../../helpers/store.js'

async function setUp() {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  for (const sequence of [1, 2, 3]) await wal.append('entry', { producer: { id: 'source', sequence } })
  await wal.close()
  const { store } = await openStore(storeContext(fs, { encoding: 'text' }))
  onTestFinished(() => store.close(false))
  return { store, reader: new ProducerReader(fs, store.format) }
}

// The writer publishes this result as the producers at the recovery start. An older state would admit duplicates.
it('ProducerReader.peek() returns only a state that includes the whole segment', async () => {
  const { store, reader } = await setUp()
  const { active } = store
  const readUpTo = (index: number) => reader.readSync(active, index, scanner => scanner.readMore(active))

  reader.begin(active, new Map())
  expect(reader.peek(active), 'nothing is read').toBeUndefined()

  readUpTo(2)
  expect(reader.peek(active), 'the last entry is read but not applied').toBeUndefined()

  readUpTo(3)
  expect(reader.peek(active)?.get('source')?.sequence).toBe(3n)
})

it('ProducerReader.inherit() does not take an entry from a newer version for a loss', async () => {
  const { store, reader } = await setUp()
  const readMore = vi.spyOn(EntryScanner.prototype, 'readMore').mockImplementation(segment => {
    throw new ScanFailure(segment, { kind: 'unsupported', offset: segment.contentStart, flags: 0x80 })
  })
  onTestFinished(() => readMore.mockRestore())

  await expect(reader.inherit(store.segments, 3)).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED_VERSION' })
})

it('does not answer for a lower index from a replay that skipped states and was interrupted', async () => {
  const { store, reader } = await setUp()
  const segment = store.active
  const read = (scanner: EntryScanner) => void scanner.readMore(segment)
  const readAndFail = (scanner: EntryScanner) => {
    read(scanner)
    throw new Error('interrupted')
  }

  expect(() => reader.readSync(segment, 3, readAndFail)).toThrow('interrupted')
  expect(reader.readSync(segment, 2, read).get('source')?.sequence).toBe(2n)
})
