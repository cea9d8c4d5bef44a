import { readFileSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { Consumer } from '../../helpers/consumer.js'
import { tsc } from '../../helpers/project.js'

let consumer: Consumer
beforeAll(() => {
  consumer = new Consumer()
})
afterAll(() => consumer.remove())

/** Prints whether any file of rxjs has been loaded; in Node.js both `import` and `require` take its CommonJS build. */
const printWhetherRxjsIsLoaded = `
  const { createRequire } = await import('node:module')
  const loaded = Object.keys(createRequire(process.cwd() + '/x.js').cache)
  console.log(loaded.some(path => /[\\\\/]rxjs[\\\\/]/.test(path)) ? 'rxjs' : 'no rxjs')
`
const run = (program: string) => consumer.node('--input-type=module', '--eval', program)

describe('the installed package', () => {
  it('can be imported', () => {
    const program = `import { WalError } from 'walrus-wal'; console.log(new WalError('WAL_CLOSED', 'Done.').code)`
    expect(run(program)).toEqual({ status: 0, output: 'WAL_CLOSED' })
  })

  it('returns the same module from require() and import, without a warning', () => {
    const program = `import('walrus-wal').then(module => console.log(module.WalError === require('walrus-wal').WalError))`
    expect(consumer.node('--input-type=commonjs', '--eval', program)).toEqual({ status: 0, output: 'true' })
  })

  it('has stack traces that lead to readable code, under the name of its source file', () => {
    const program = `
      import { openWal } from 'walrus-wal'
      await openWal('').catch(reason => console.log(reason.stack))
    `
    const [, name, url, line] =
      /at (?:async )?(\w+) \((\S*walrus-wal\/dist\/\w+\.js):(\d+):\d+\)/.exec(run(program).output) ?? []
    const code = readFileSync(new URL(url!), 'utf8').split('\n').slice(0, Number(line)).join('\n')
    const region = code.slice(code.lastIndexOf('\n// src/'))
    expect(region).toMatch(/^\n\/\/ src\/[a-z/-]+\.ts\n/)
    expect(region).toContain(`function ${name}(`)
  })

  it('shares errors and logs between the ESM and CommonJS builds', () => {
    const program = `
      import { createRequire } from 'node:module'
      import { dirname, join } from 'node:path'
      import { openWal, WalError } from 'walrus-wal'
      const require = createRequire(process.cwd() + '/x.js')
      const required = require(join(dirname(require.resolve('walrus-wal/package.json')), 'dist', 'index.cjs'))
      const wal = await openWal('shared')
      await wal.append('a')
      const copy = await required.openWal('copy')
      await require(join(dirname(require.resolve('walrus-wal/package.json')), 'dist', 'admin.cjs')).copyWal(wal, copy)
      console.log(copy.lastIndex === 1, new WalError('WAL_CLOSED', 'Done.') instanceof required.WalError)
    `
    expect(run(program)).toEqual({ status: 0, output: 'true true' })
  })

  it('applies no error policy to a result that the other build has refused', () => {
    const program = `
      import { createServer } from 'node:http'
      import { createRequire } from 'node:module'
      import { dirname, join } from 'node:path'
      import { json, openWal } from 'walrus-wal'
      const require = createRequire(process.cwd() + '/x.js')
      const { forwardToHttp } = require(join(dirname(require.resolve('walrus-wal/package.json')), 'dist', 'http.cjs'))
      const server = createServer((_, response) => response.end())
      await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
      const wal = await openWal('refused', { encoding: json(), logger: { debug() {}, info() {}, warn() {}, error() {} } })
      await wal.append('a')
      const consumer = wal.consumer('c')
      const options = { url: 'http://127.0.0.1:' + server.address().port, onError: 'skip', check: () => () => {} }
      await Promise.race([forwardToHttp(consumer, options), consumer.waitForCaughtUp()]).catch(error => console.log(error.name))
      process.exit()
    `
    expect(run(program)).toEqual({ status: 0, output: 'TypeError' })
  })

  it.each(['walrus-wal', 'walrus-wal/shared', 'walrus-wal/testing'])('does not need rxjs: %s', specifier => {
    expect(run(`await import('${specifier}')\n${printWhetherRxjsIsLoaded}`)).toEqual({ status: 0, output: 'no rxjs' })
  })

  it('needs the NATS packages only for a URL, and then names them', () => {
    const walrus = (...args: string[]) => consumer.node('node_modules/.bin/walrus-wal', ...args)
    expect(walrus('append', 'log').status).toBe(0)
    expect(walrus('info', 'log').status).toBe(0)
    expect(walrus('info', 'nats://127.0.0.1:1/orders')).toEqual({
      status: 1,
      output: expect.stringContaining('npm install @nats-io/transport-node'),
    })
  })

  it.each(['walrus-wal/dist/errors.js', 'walrus-wal/codec/crc32'])('does not export %s', specifier => {
    expect(run(`await import('${specifier}')`).output).toContain('ERR_PACKAGE_PATH_NOT_EXPORTED')
  })
})

describe('the installed package with rxjs present', () => {
  beforeAll(() => consumer.addPackageWithDependencies('rxjs'))

  it.each(['walrus-wal', 'walrus-wal/shared', 'walrus-wal/testing'])('does not load rxjs from %s', specifier => {
    expect(run(`await import('${specifier}')\n${printWhetherRxjsIsLoaded}`).output).toBe('no rxjs')
  })

  it('detects rxjs when it is loaded (control)', () => {
    expect(run(`await import('rxjs')\n${printWhetherRxjsIsLoaded}`).output).toBe('rxjs')
  })

  it('exports walrus-wal/rxjs', () => {
    expect(run(`await import('walrus-wal/rxjs')`)).toEqual({ status: 0, output: '' })
  })
})

describe('a TypeScript program that uses the installed package', () => {
  const compile = (program: string) => {
    consumer.write('program.ts', program)
    const options = '--noEmit --strict --skipLibCheck false --target es2023 --lib es2023,esnext.disposable'.split(' ')
    return consumer.node(...tsc(...options, '--module', 'nodenext', '--types', 'node', 'program.ts'))
  }
  beforeAll(() => consumer.addPackageWithDependencies('@types/node'))

  it('compiles with only @types/node and without skipLibCheck', () => {
    const program = `
      import { WalError, type Entry, type EntryStream, type Wal } from 'walrus-wal'
      import type { FileSystem } from 'walrus-wal/testing'
      import { pipeline } from 'node:stream/promises'
      export const data = (entry: Entry<string>, fileSystem?: FileSystem): string => entry.data + String(fileSystem)
      export const isClosed = (error: unknown): boolean => error instanceof WalError && error.code === 'WAL_CLOSED'
      export const copy = (from: EntryStream<string>, to: Wal<string>): Promise<void> => pipeline(from, to.transform(), to.writable())
      export const print = async (wal: Wal<string>): Promise<void> => {
        for await (const entry of wal.tail({ from: 'end' })) console.log(entry.index.toFixed(), entry.data.trim())
      }
    `
    expect(compile(program)).toEqual({ status: 0, output: '' })
  })

  it('compiles with walrus-wal/rxjs', () => {
    consumer.addPackageWithDependencies('rxjs')
    expect(compile(`export * from 'walrus-wal/rxjs'`)).toEqual({ status: 0, output: '' })
  })

  it('reports a type error', () => {
    const program = `import type { Entry } from 'walrus-wal'; export const data = (entry: Entry<string>): number => entry.data`
    expect(compile(program)).toMatchObject({ status: 1, output: expect.stringContaining('TS2322') })
  })
})
