import * as fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import * as system from '../../../src/extensions/files/system.js'
import { Watcher } from '../../../src/extensions/files/watcher.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

/** Sends `events` for one file, and returns what the watcher does next, and after how much simulated time. */
async function afterEvents(events: number, change?: (folder: string) => void) {
  const folder = tempDirectory('watcher')
  const quiet = join(folder, 'quiet')
  fs.writeFileSync(quiet, '')
  fs.utimesSync(folder, 1, 1)
  const exposed = [{ path: quiet, stats: await system.statOf(quiet) }]

  const stop = vi.fn()
  const watch = vi.spyOn(system, 'watchFolder').mockReturnValue(stop)
  onTestFinished(() => watch.mockRestore())
  const clock = new ManualClock()
  clock.setTimer = (callback, delayMs) => {
    clock.block(delayMs)
    setImmediate(callback)
    return () => undefined
  }
  const watcher = new Watcher(clock, new AbortController().signal)
  watcher.watch(new Map([[folder, await system.statOf(folder)]]), 2)
  watcher.reset()

  for (let i = 0; i < events; i++) watch.mock.calls[0]![1]('busy')
  change?.(folder)
  const written = await watcher.next({ earliest: 0, latest: 10_000 }, () => exposed)
  return { lists: written === undefined, watches: stop.mock.calls.length === 0, afterMs: clock.monotonic() }
}

describe('a folder', () => {
  it('stays watched while it has few writes', async () => {
    expect(await afterEvents(10)).toEqual({ lists: false, watches: true, afterMs: 100 })
  })

  it('is listed twice a second, and not watched, while it is flooded', async () => {
    expect(await afterEvents(100)).toEqual({ lists: true, watches: false, afterMs: 500 })
  })

  it.each(['new', 'quiet'])('is listed early in a flood if a %s file is written', async name => {
    const result = await afterEvents(100, folder => fs.appendFileSync(join(folder, name), 'a\n'))
    expect(result).toMatchObject({ lists: true, afterMs: 100 })
  })
})
