import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { realFixtures } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'

// Between fork and exec, a child process shares its parent's descriptors and so keeps a released lock alive.
it('openWal() retries a lock that is briefly held without a recorded owner', async () => {
  requireTools('flock')
  const fixture = realFixtures()()
  await (await fixture.open()).close()
  const child = spawn('flock', [join(fixture.directory, 'lock'), 'sh', '-c', 'echo held; sleep 0.2'])
  await once(child.stdout, 'data')
  expect((await fixture.open()).status).toBe('open')
})
