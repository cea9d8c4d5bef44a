import { beforeEach, expect } from 'vitest'
import { setActivity } from './watchdog.js'

setActivity(String(expect.getState().testPath))
beforeEach(({ task }) => setActivity(`${task.file.name}: ${task.name}`))
