import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { assertBuildIsFresh, fromRoot } from '../../helpers/project.js'

function requireLibraries(): void {
  if (!existsSync(fromRoot('build/tools/hosts')))
    throw new Error('This test needs zone.js and Bluebird. Run scripts/install-test-tools.sh.')
}

test.for(['zone.js', 'Bluebird', 'frozen prototypes'])(
  'the tour passes in a process with %s',
  { timeout: 600_000 },
  async host => {
    if (host !== 'frozen prototypes') requireLibraries()
    assertBuildIsFresh()

    // The child processes of the tour inherit these.
    const NODE_OPTIONS = `--require ${JSON.stringify(fromRoot('test/system/platforms/host.cjs'))}`
    const env = { ...process.env, NODE_OPTIONS, WALRUS_HOST: host }
    const tour = promisify(execFile)(process.execPath, [fromRoot('test/system/platforms/tour.mjs')], { env })
    const { stdout, stderr } = await tour.catch(error => error)

    expect(stdout).toMatch(/ passed, 0 failed\n$/)
    // These libraries print an unhandled rejection instead of ending the process.
    expect(stderr).not.toMatch(/unhandled/i)
  },
)

test('an append resolves before its commit event if Bluebird is the global Promise', async () => {
  requireLibraries()
  assertBuildIsFresh()

  // This shows that the build uses native promises. With Bluebird's, a tail also cannot keep up with the appends.
  const program = `
    import { openMemoryWal } from 'walrus-wal/testing'
    const wal = await openMemoryWal()
    wal.on('commit', () => console.log('event'))
    await wal.append('a').then(() => console.log('promise'))
    await wal.close()`
  const args = ['--require', fromRoot('test/system/platforms/host.cjs'), '--input-type=module', '--eval', program]
  const options = { cwd: fromRoot(), env: { ...process.env, WALRUS_HOST: 'Bluebird' } }
  const { stdout } = await promisify(execFile)(process.execPath, args, options)
  expect(stdout).toBe('promise\nevent\n')
})
