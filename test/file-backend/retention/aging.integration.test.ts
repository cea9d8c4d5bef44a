/* Results must not change when an epoch drops out of the manifest, which lists only the last MAX_EPOCHS. */
import { describe, expect, it } from 'vitest'
import { MAX_EPOCHS } from '../../../src/codec/metadata/manifest.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text, type Wal, type WalOptions } from '../../../src/index.js'
import { range } from '../../helpers/log-fixture.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { directory, openLogWithDefaults } from '../../helpers/open-log.js'
import { walError } from '../../helpers/waiting.js'

const open = openLogWithDefaults({ sync: 'never', reserveBytes: 0 })
const idsOf = (wal: Wal<string>) => Promise.all(range(wal.firstIndex, wal.lastIndex).map(index => wal.entryId(index)))

/** Starts more epochs than the manifest lists. */
async function age(
  fs: SimulatedFileSystem,
  write = (wal: Wal<string>, _n: number): Promise<unknown> => wal.append('x'),
) {
  for (let n = 1; n <= MAX_EPOCHS + 2; n++) {
    await using wal = await open(fs)
    await write(wal, n)
  }
}

async function kill(fs: SimulatedFileSystem, wal: Wal<string>): Promise<SimulatedFileSystem> {
  const image = fs.killImage({ seed: 0 })
  await wal.close()
  return image
}

describe.each(['binary', 'ndjson'] as const)('after more than 100 restarts (%s)', format => {
  it('an entry that recovery copied keeps its id, and positions stay valid or invalid', async () => {
    const first = new SimulatedFileSystem()
    const killed = await open(first, { format })
    await killed.appendBatch(['first', 'withdrawn'])
    await killed.consumer('before').checkpoint(2)
    await killed.truncateAfter(1)
    await killed.append('replacement')
    const ids = await idsOf(killed)
    const fs = await kill(first, killed)
    const recovered = await open(fs)
    await recovered.consumer('after').checkpoint(2)
    await recovered.close()
    await age(fs)
    await using wal = await open(fs)
    expect((await idsOf(wal)).slice(0, 2)).toEqual(ids)
    expect((await wal.consumer('after')[Symbol.asyncIterator]().next()).value?.index).toBe(3)
    await walError(wal.consumer('before')[Symbol.asyncIterator]().next(), 'WAL_TRUNCATED')
  })

  it('a position before the first entry stays valid', async () => {
    const first = new SimulatedFileSystem()
    const killed = await open(first, { format })
    await killed.consumer('idle').checkpoint(0)
    const fs = await kill(first, killed)
    await age(fs)
    await using wal = await open(fs)
    expect((await wal.consumer('idle')[Symbol.asyncIterator]().next()).value?.index).toBe(1)
  })
})

it('recovery records the epoch of the last entry even if the manifest no longer lists it', async () => {
  const first = new SimulatedFileSystem()
  for (const data of ['first', 'second']) {
    await using wal = await open(first)
    await wal.append(data)
    await wal.consumer('mailer').checkpoint(wal.lastIndex)
  }
  await age(first, (wal, sequence) => wal.appendBatch([], { producer: { id: 'quiet', sequence } }))
  const killed = await open(first)
  await killed.append('third')
  const fs = await kill(first, killed)
  const recovered = await open(fs)
  await recovered.truncateBefore(3, { keepHeld: false })
  await recovered.close()
  await using wal = await open(fs)
  expect((await wal.consumer('mailer')[Symbol.asyncIterator]().next()).value?.index).toBe(3)
})

it('a follower that misses more than 100 restarts reports no truncation', async () => {
  const fs = new SimulatedFileSystem()
  for (const data of ['first', 'second']) {
    await using wal = await open(fs)
    await wal.append(data)
  }
  const { wal, log } = await follow(directory, { fileSystem: fs, encoding: text() }, new ManualClock())
  await using follower = wal
  const tail = follower.tail({ from: 2 })
  await tail.next()
  await age(fs)
  await log.refresh()
  expect((await tail.next()).value?.index).toBe(3)
})

const RESTARTS = process.env['WALRUS_SOAK'] === '1' ? 3000 : 250

it(`entry ids never change or repeat in ${RESTARTS} restarts with kills, truncations and rotations`, async () => {
  const random = new Random(1)
  const seen = new Set<string>()
  const ids: string[] = []
  let fs = new SimulatedFileSystem()
  for (let restart = 0; restart < RESTARTS; restart++) {
    const sync: WalOptions['sync'] = random.chance(0.5) ? 'never' : 'always'
    const wal = await open(fs, { sync })
    if (restart % 50 === 49) expect(await idsOf(wal)).toEqual(ids)
    if (ids.length > 0 && random.chance(0.3)) {
      ids.pop()
      await wal.truncateAfter(ids.length)
    }
    if (random.chance(0.3)) await wal.appendBatch([], { producer: { id: 'p', sequence: restart } })
    for (let left = random.below(3); left > 0; left--) {
      const id = await wal.entryId(await wal.append('x'))
      expect(seen).not.toContain(id)
      seen.add(id)
      ids.push(id)
    }
    if (random.chance(0.2)) await wal.rotate()
    if (random.chance(0.3)) fs = await kill(fs, wal)
    else await wal.close()
  }
}, 600_000)
