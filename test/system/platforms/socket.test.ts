import fs, { chmodSync, mkdirSync, readdirSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'
import { dirname, join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { connectLocal, listenLocal } from '../../../src/file-system/local-socket.js'
import { json, openWal } from '../../../src/index.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'

/** Replaces a function of node:fs/promises until the test ends. */
function replace(name: 'chmod' | 'lchown' | 'rename', replacement: (path: string, ...rest: never[]) => Promise<void>) {
  const spy = vi.spyOn(fs.promises, name).mockImplementation(replacement as never)
  syncBuiltinESMExports()
  onTestFinished(() => {
    spy.mockRestore()
    syncBuiltinESMExports()
  })
}

const failure = (code: string, syscall: string) => () =>
  Promise.reject(Object.assign(new Error(`${code}: ${syscall}`), { code, syscall }))

describe.runIf(CAN_SHARE)('the socket on macOS', () => {
  function setUp(directoryMode: number) {
    const root = tempDirectory('socket')
    const platform = Object.getOwnPropertyDescriptor(process, 'platform')!
    Object.defineProperty(process, 'platform', { value: 'darwin' })
    onTestFinished(() => {
      Object.defineProperty(process, 'platform', platform)
      rmSync(root, { recursive: true })
    })

    const directory = join(root, 'log')
    const [path, like] = [join(directory, 'socket'), join(directory, 'manifest')]
    mkdirSync(directory)
    chmodSync(directory, directoryMode)
    writeFileSync(like, '')
    chmodSync(like, 0o660)
    async function listen(): Promise<void> {
      const listener = await listenLocal(path, like, socket => socket.destroy())
      onTestFinished(() => listener.close())
    }
    return { root, directory, path, listen }
  }

  it("gets the log's mode without being opened", async () => {
    const { directory, path, listen } = setUp(0o700)
    await listen()
    expect(statSync(path).mode & 0o777).toBe(0o660)
    expect(readdirSync(directory).sort()).toEqual(['manifest', 'socket'])
    expect((await connectLocal(path))?.destroy()).toBeDefined()
  })

  it('does not pass its mode to the target of a link that replaces it', async () => {
    const { root, listen } = setUp(0o700)
    const victim = join(root, 'victim')
    writeFileSync(victim, '', { mode: 0o600 })
    replace('lchown', async socket => {
      rmSync(socket)
      symlinkSync(victim, socket)
    })
    await expect(listen()).rejects.toThrow('not a socket')
    expect(statSync(victim).mode & 0o777).toBe(0o600)
  })

  it("gets its mode outside the log's directory if other users can write there", async () => {
    const { directory, listen } = setUp(0o770)
    let bound = ''
    let exposed: string[] = []
    replace('chmod', async socket => {
      bound = socket
      exposed = readdirSync(directory)
    })
    // Whether /tmp is on the volume of the log depends on the machine.
    replace('rename', failure('EXDEV', 'rename'))

    expect((await walError(listen(), 'WAL_UNSUPPORTED')).message).toContain('same volume as /tmp')
    expect([exposed, fs.existsSync(dirname(bound))]).toEqual([['manifest'], false])
  })
})

it.runIf(CAN_SHARE)('shareWal() gives advice and releases the lock if a socket cannot get a mode', async () => {
  const { directory, share } = sharedFixture()
  replace('chmod', failure('EINVAL', 'chmod'))
  expect((await walError(share(), 'WAL_UNSUPPORTED')).message).toContain('named volume')
  await (await openWal(directory, { encoding: json() })).close()
})
