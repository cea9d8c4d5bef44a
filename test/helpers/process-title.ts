// A test that blocks its event loop never times out, and Vitest does not name it. With this title, `ps` does.
import { beforeEach, expect } from 'vitest'

// Elsewhere, setting the title is slow or renames the terminal's window.
if (process.platform === 'linux') {
  process.title = `vitest ${expect.getState().testPath}`
  beforeEach(({ task }) => {
    process.title = `vitest ${task.file.name}: ${task.name}`
  })
}
