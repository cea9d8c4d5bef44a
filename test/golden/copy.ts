import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach } from 'vitest'
import { json, openWal } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { IS_WINDOWS } from '../helpers/platform.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/** Gives each test its own copy of a golden folder. */
export function useCopyOf(folder: string) {
  let root: string
  beforeEach(() => {
    root = tempDirectory('golden')
    cpSync(fromRoot('test', 'golden', folder), root, { recursive: true })
    return () => rmSync(root, { recursive: true })
  })

  const pathOf = (...names: string[]) => join(root, ...names)
  /** Windows has another kind of lock, and cannot tell that the one from Linux is stale. */
  const open = <T>(name: string, options = {}) =>
    openWal(pathOf(name), { encoding: json<T>(), logger: fakeLogger().logger, forceUnlock: IS_WINDOWS, ...options })
  return { pathOf, open }
}
