import { randomBytes } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { crc32OfAll } from '../../../src/codec/bytes/crc32.js'
import { decodeHeader, ObjectCodec, type ObjectMetadata } from '../../../src/extensions/ship/archive/object.js'
import { verifyArchive } from '../../../src/extensions/ship/index.js'
import { expectSameLog, fill, shippedLog } from '../../helpers/ship/fixture.js'

/** An archive whose newest object can be rewritten with valid checksums. */
async function editableArchive() {
  const log = await shippedLog()
  await fill(log.wal, 2)
  await log.wal.rotate()
  await log.wal.consumer('mailer').checkpoint(1)
  await log.shipper.close()
  const name = log.store.names.at(-1)!
  const bytes = log.store.objects.get(name)!
  const codec = new ObjectCodec({})
  const header = decodeHeader(bytes)
  const metadata = await codec.decodeMetadata(bytes, header)
  const edit = async (change: (metadata: ObjectMetadata) => void) => {
    const copy = structuredClone(metadata)
    change(copy)
    log.store.objects.set(name, await codec.encode(header, copy, await codec.decodePayload(bytes, header)))
  }
  return { ...log, name, bytes, metadata, edit }
}

function leafPaths(value: unknown): string[][] {
  if (typeof value !== 'object' || value === null) return [[]]
  return Object.entries(value).flatMap(([key, child]) => leafPaths(child).map(path => [key, ...path]))
}

describe('an edited archive', () => {
  it('is corrupt if any name or number is replaced by a path', async () => {
    const { fixture, metadata, edit } = await editableArchive()
    await edit(() => {})
    await fixture.restore()
    // The name of an encoding is free text.
    const paths = leafPaths(metadata).filter(path => path.at(-1) !== 'encoding')
    expect(paths).toContainEqual(['points', '0', 'consumers', '0', '0'])
    for (const path of paths) {
      await edit(copy =>
        Reflect.set(
          path.slice(0, -1).reduce<object>((parent, key) => Reflect.get(parent, key), copy),
          path.at(-1)!,
          '../other',
        ),
      )
      await expect(fixture.restore(), path.join('.')).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    }
  })

  it('is corrupt if its segments link in a cycle', async () => {
    const { fixture, edit } = await editableArchive()
    await edit(({ extents, points }) => {
      for (const { segment } of [...extents, ...points])
        if (segment.predecessor) segment.predecessor.salt = segment.salt
    })
    await expect(fixture.restore()).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
  })

  it('does not copy unknown fields from point to point', async () => {
    const { bytes, metadata } = await editableArchive()
    const point = metadata.points.at(-1)!
    const points = [1, 2, 3].map(step => ({ ...point, sequence: point.sequence + step }))
    const header = { ...decodeHeader(bytes), last: point.sequence + 3 }
    const codec = new ObjectCodec({})
    const forged = { extents: [], points: points.map(each => ({ ...each, unknown: 1 })) }
    const object = await codec.encode(header, forged, Buffer.alloc(0))

    expect((await codec.decodeMetadata(object, decodeHeader(object))).points).toEqual(points)
  })

  it.each([
    ['repeats the one before it', {}],
    ['has an invalid field', { encoding: 7 as never }],
  ])('is corrupt if a later point %s', async (_, change) => {
    const { store, edit } = await editableArchive()
    await edit(({ points }) => points.push({ ...points.at(-1)!, ...change }))
    const message = expect.stringContaining('invalid metadata')
    expect((await verifyArchive(store)).findings).toMatchObject([{ kind: 'corrupt', message }])
  })

  it.each([Number.NaN, -1, 0.5, 1 << 30])('is corrupt if a header gives %d as the size of its metadata', async size => {
    const { store, name, bytes } = await editableArchive()
    bytes.writeDoubleLE(size, 200)
    bytes.writeUInt32LE(crc32OfAll(bytes.subarray(0, 316)), 316)
    store.objects.set(name, bytes)
    const message = expect.stringMatching(/invalid metadataBytes|claim to expand/)
    expect((await verifyArchive(store)).findings).toMatchObject([{ kind: 'corrupt', message }])
  })
})

it('ships and restores data that compresses better than a reader allows', async () => {
  const { fixture, wal, shipper } = await shippedLog({}, { compression: 'brotli' })
  await fill(wal, 18, 1_000_000)
  await shipper.flush()
  await expectSameLog(await fixture.restored(), wal)
})

it('refuses unencrypted objects when it is given a key', async () => {
  const { fixture, wal, store } = await editableArchive()
  const secret = randomBytes(32)
  const encryptionKey = () => secret
  const refusal = { code: 'WAL_MISMATCH', message: expect.stringContaining('not encrypted') }
  for (const start of [
    () => fixture.restore({ encryptionKey }),
    () => fixture.restore({ encryptionKey, salvage: true }),
    () => fixture.restore({ encryptionKey, promote: true }),
    () => verifyArchive(store, { encryptionKey }),
    () => fixture.ship(wal, { encryption: { keyId: 'a', key: encryptionKey } }),
  ])
    await expect(start()).rejects.toMatchObject(refusal)
})
