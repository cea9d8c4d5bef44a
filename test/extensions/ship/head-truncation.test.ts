import { describe, expect, it } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import type { Wal } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { readAll, shippedLog } from '../../helpers/ship/fixture.js'

/** Runs `change` before each file access of an upload in turn. Returns the distinct contents of the restored logs. */
async function restoredStates(rotations: number, change: (wal: Wal<string>) => Promise<unknown>): Promise<Set<string>> {
  const states = new Set<string>()
  for (let step = 0; ; step++) {
    const { fixture, wal, shipper } = await shippedLog({ clock: new ManualClock() })
    await wal.append('old', { key: 'k' })
    await shipper.flush()
    for (let i = 0; i < rotations; i++) await wal.append('filler').then(() => wal.rotate())

    const { fs } = fixture
    const [open, list] = [fs.open.bind(fs), fs.list.bind(fs)]
    let calls = 0
    const intercept = async () => calls++ === step && change(wal)
    fs.open = (...args) => (args[1] === 'read' ? intercept().then(() => open(...args)) : open(...args))
    fs.list = (...args) => intercept().then(() => list(...args))
    await shipper.flush()
    Object.assign(fs, { open, list })
    if (calls <= step) return states

    fixture.kill(shipper)
    const entries = await readAll(await fixture.restored())
    states.add(entries.flatMap(({ key, data }) => (key === 'k' ? data : [])).join())
  }
}

describe.each([0, 1, 2])('a restore point that is taken during truncateBefore(), after %i rotations', rotations => {
  it('has either the deleted entries or the snapshot that replaces them', async () => {
    const states = await restoredStates(rotations, async wal => {
      await wal.truncateBefore(await wal.append('snapshot', { key: 'k' }), { keepHeld: false })
    })
    // The log had this state too, between the two calls.
    states.delete('old,snapshot')
    expect(states).toEqual(new Set(['old', 'snapshot']))
  })

  it('does not have a key from both before and after its restart at version 1', async () => {
    const states = await restoredStates(rotations, async wal => {
      await wal.truncateBefore(2, { keepHeld: false })
      await wal.append('new', { key: 'k' })
      await (internalsOf(wal)!.log as FileLog<string, string>).flushWatermark()
    })
    expect(states).toEqual(new Set(['old', 'new']))
  })
})
