#!/usr/bin/env node
import { createRequire } from 'node:module'
import { createProgram } from './main.js'

// The evaluator of filters computes in local time, so the matches would depend on the machine's zone.
process.env.TZ = 'UTC'

const { version } = createRequire(import.meta.url)('../../package.json') as { version: string }
void createProgram(version).parseAsync()
