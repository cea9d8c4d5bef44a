import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { realFixtures } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'

// Between fork and exec, a child process shares its parent's descriptors and so keeps a released lock alive.
it('openWal() retries a lock that is briefly held without a recorded owner', async () => {
  requireTools('flock')
  const fixture = realFixtures()()
  await (await fixture.open()).close()
  const child = spawn('flock', [join(fixture.directory, 'lock'), 'sh', '-c', 'echo held; cat'])
  onTestFinished(() => void child.stdin.end())
  await once(child.stdout, 'data')

  // The child releases the lock between the first attempt and the second.
  const { lock } = nodeFileSystem
  const attempts = vi.spyOn(nodeFileSystem, 'lock').mockImplementationOnce(async (...args) => {
    const held = await lock(...args)
    child.stdin.end()
    await once(child, 'exit')
    return held
  })
  onTestFinished(() => attempts.mockRestore())

  expect((await fixture.open()).status).toBe('open')
  expect(attempts).toHaveBeenCalledTimes(2)
})
