import { readFile, rename, rm, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { type BlockFeatures, finishBlock } from '../../src/codec/metadata/block.js'
import { inspectWal, verifyWal } from '../../src/extensions/admin/index.js'
import { directory, openBytes } from '../helpers/open-log.js'
import { canLinkFiles } from '../helpers/platform.js'
import { closedImage, type Files, filesIn, restore, withFile } from '../helpers/segments/image.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const BLOCK_BYTES = 4096
const MAGIC_BYTES = 8

/** Rewrites a file's blocks with other feature flags and valid checksums. */
function rechecksummed(files: Files, path: string, blocks: number, features: BlockFeatures): Files {
  const bytes = Buffer.from(files.get(path)!)
  for (let i = 0; i < blocks; i++) {
    const block = bytes.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES)
    finishBlock(block, block.toString('latin1', 0, MAGIC_BYTES), features)
  }
  return withFile(files, path, bytes)
}

const withoutLock = (files: Files) => withFile(files, `${directory}/lock`, undefined)

describe('a file from a newer version', () => {
  it('is rejected with WAL_UNSUPPORTED_VERSION without modifying the log', async () => {
    const image = await closedImage()
    for (const features of [{ version: 3 }, { incompatible: 1 }, { incompatible: 0x8000_0000 }])
      for (const [path, blocks] of [
        [image.segments[0]!, 1],
        [image.segments[2]!, 1],
        [`${directory}/manifest`, 2],
      ] as const) {
        // A successful open would delete this orphan file.
        const files = withFile(
          rechecksummed(image.files, path, blocks, features),
          `${directory}/next.tmp`,
          Buffer.alloc(10),
        )
        const fs = await restore(files)
        const code = 'WAL_UNSUPPORTED_VERSION'
        await expect(openBytes(fs)).rejects.toMatchObject({ code })
        await expect(verifyWal(directory, { fileSystem: fs })).rejects.toMatchObject({ code })
        await expect(inspectWal(directory, { fileSystem: fs })).rejects.toMatchObject({ code })
        expect(withoutLock(await filesIn(fs))).toEqual(withoutLock(files))
      }
  })

  it('is accepted if it uses only compatible features', async () => {
    const image = await closedImage()
    const fs = await restore(rechecksummed(image.files, image.segments[1]!, 1, { version: 2, compatible: 4 }))
    const wal = await openBytes(fs)
    expect(wal.lastIndex).toBe(image.entries.length)
    await wal.close()
  })

  it('is reported as corrupt on a checksum mismatch', async () => {
    const image = await closedImage()
    for (const path of [image.segments[0]!, image.segments[2]!]) {
      const bytes = Buffer.from(image.files.get(path)!)
      bytes.writeUInt32LE(3, MAGIC_BYTES)
      const fs = await restore(withFile(image.files, path, bytes))
      await expect(openBytes(fs)).rejects.toMatchObject({ code: 'WAL_CORRUPT' })
    }
  })
})

describe.runIf(canLinkFiles())('a log file that is a symbolic link', () => {
  it('is never followed', async () => {
    const root = tempDirectory('links')
    try {
      for (const name of ['manifest', 'watermark', '0000000000000001-0000000000000001.wal', 'lock']) {
        const path = join(root, name)
        const wal = await openBytes(path)
        await wal.append('one')
        await wal.close()
        const target = join(root, `${name}.elsewhere`)
        await rename(join(path, name), target)
        const before = await readFile(target)
        await symlink(target, join(path, name))
        const outcome = await openBytes(path).then(
          opened => opened.close().then(() => 'opened'),
          error => error.code,
        )
        expect([name, outcome]).toEqual([name, 'WAL_IO'])
        expect(await readFile(target)).toEqual(before)
      }
      await writeFile(join(root, 'file'), '')
      await expect(openBytes(join(root, 'file'))).rejects.toMatchObject({ code: 'WAL_IO' })
    } finally {
      await rm(root, { recursive: true })
    }
  })
})
