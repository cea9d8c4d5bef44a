import { expect, it } from 'vitest'
import { isGzip } from '../../helpers/compressed.js'
import { ArchiveFixture, everyChange, expectSameLog, fill } from '../../helpers/ship/fixture.js'

it.each(['binary', 'ndjson'] as const)(
  'ships and restores a %s log whose segments are compressed before and between uploads',
  async format => {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open({ format })
    const compress = async () => {
      await wal.rotate()
      await wal.compact({ compress: true })
    }
    await fill(wal, 100, 500)
    await compress()
    expect(isGzip(fixture.fs.contents(wal.segments()[0]!.path))).toBe(true)
    let shipper = await fixture.ship(wal)
    await shipper.flush()
    for (const change of everyChange(wal)) {
      await change()
      await shipper.flush()
      await fill(wal, 2)
      // The next shipper must recognize the last upload in the middle of a compressed file.
      fixture.kill(shipper)
      await compress()
      shipper = await fixture.ship(wal)
      await shipper.flush()
      await expectSameLog(await fixture.restored(), wal)
    }
  },
)
