import { describe, expect, it, vi } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { DiskUsage } from '../../../src/file-backend/retention/disk-usage.js'
import type { Segment } from '../../../src/segments/model/segment.js'

const MAX_BYTES = 1 << 20

/** A log with one sealed segment, whose file has the size that `readSize` returns. */
function createUsage() {
  const segment = (path: string, sealed: boolean) =>
    ({ path, sealed, bytes: 0, contentStart: 0, end: { offset: 0 } }) as Segment
  const sealed = segment('1.wal', true)
  const active = segment('2.wal', false)
  const readSize = vi.fn<() => Promise<number>>()
  const stat = async (path: string) => (path === sealed.path ? { size: await readSize() } : undefined)
  const usage = new DiskUsage({
    fs: { stat } as FileSystem,
    logger: { debug() {}, info() {}, warn() {}, error() {} },
    store: { segments: [sealed, active], active, hasKeys: true },
    keyIndex: { tableBytes: () => 0 },
    maxBytes: MAX_BYTES,
    copyBytes: 0,
  })
  return { usage, sealed, readSize }
}

describe('DiskUsage', () => {
  it('asks for no deletion because of a file that was replaced while it was measured', async () => {
    const { usage, sealed, readSize } = createUsage()
    readSize.mockImplementationOnce(async () => {
      usage.forget(sealed)
      return 2 * MAX_BYTES
    })
    await usage.measure()
    expect(usage.excessBytes()).toBe(0)

    readSize.mockResolvedValue(MAX_BYTES / 2)
    await usage.measure()
    expect(usage.sizeOf(sealed)).toBe(MAX_BYTES / 2)
  })

  it('measures a segment again after a failure, but not after a success', async () => {
    const { usage, readSize } = createUsage()
    readSize.mockRejectedValueOnce(new Error('EIO')).mockResolvedValue(2 * MAX_BYTES)
    await usage.measure()
    expect(usage.excessBytes()).toBe(0)

    await usage.measure()
    await usage.measure()
    expect(usage.excessBytes()).toBe(MAX_BYTES)
    expect(readSize).toHaveBeenCalledTimes(2)
  })
})
