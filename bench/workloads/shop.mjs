// Orders that depend on the stock: a view's update() beside node:sqlite. Each round is a new process.
import { execFile } from 'node:child_process'
import * as fs from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { figureOf } from '../lib/shared-run.mjs'

const PROGRAM = fileURLToPath(new URL('../lib/shop.mjs', import.meta.url))
const BUSY = { callers: 50, requests: 40_000 }
const LONE = { callers: 1, requests: 4000 }

async function run(variant, { callers, requests }, context) {
  const directory = fs.mkdtempSync(join(context.directory, 'shop-'))
  const config = { variant, root: context.root, directory, callers, requests: context.scaled(requests) }
  const { stdout } = await promisify(execFile)(process.execPath, [PROGRAM, JSON.stringify(config)])
  fs.rmSync(directory, { recursive: true })
  return JSON.parse(stdout)
}

function workload(name, load, figure, details) {
  const contender = variant => figureOf(`shop-${load.callers}`, figure, context => run(variant, load, context))
  return {
    name,
    ...details,
    warmUpMs: 0,
    skip: () => Number.parseInt(process.versions.node, 10) < 24 && 'needs Node.js 24',
    contenders: { 'walrus-wal': contender('view'), SQLite: contender('sqlite') },
  }
}

// With a rate or 'µs CPU', the runner would time this process instead.
export const shop = [
  workload('shop-busy', BUSY, 'time', { title: '1,000 orders from 50 callers', unit: 'ms', target: 0.9 }),
  workload('shop-cpu', BUSY, 'cpu', { title: 'One of those orders', unit: 'CPU µs', target: 1.15 }),
  workload('shop-memory', BUSY, 'memory', { title: 'Peak memory after 44,000, including the runtime', unit: 'MiB' }),
  workload('shop-lone', LONE, 'time', { title: '1,000 orders from one caller', unit: 'ms' }),
]
