import { createRequire } from 'node:module'
import { beforeEach } from 'vitest'
import { fromRoot } from './project.js'

const preload = fromRoot('test/helpers/slow-machine.cjs')
process.env['NODE_OPTIONS'] = `--require ${JSON.stringify(preload)}`
beforeEach(createRequire(import.meta.url)(preload).restart)
