import { vi } from 'vitest'
import type { SimulatedFileSystem } from '../../src/extensions/testing/index.js'

/** Lets this process seem to run as `uid`, while every file belongs to `owner`. It enforces no permission. */
export function actAs(fs: SimulatedFileSystem, { uid, owner }: { uid: number; owner: number }): Disposable {
  const identify = fs.identify.bind(fs)
  vi.spyOn(fs, 'identify').mockImplementation(async paths =>
    (await identify(paths)).map(found => found && { ...found, user: { uid: owner, gid: owner } }),
  )
  return vi.spyOn(process as { geteuid(): number }, 'geteuid').mockReturnValue(uid)
}
