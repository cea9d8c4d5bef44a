// Runs the installed package under module loaders, test runners and coverage tools.
import { writeSampleTests } from './jest-samples.mjs'
import { nodePackages, Project, report, smokeFailure } from './lib.mjs'

const packages = [
  'rxjs@7.8.2',
  '@types/node@20.19',
  'typescript@5.9',
  'tsx@4',
  'ts-node@10',
  'jest@30',
  'vitest@4',
  'mocha@11',
  'c8@10',
  'nyc@17',
  'istanbul-lib-instrument@6',
  'sinon@21',
  ...nodePackages(20, 24),
]
const project = new Project(packages, { scripts: ['esbuild'] })
project.copy('smoke.mjs')
const nodes = project.nodes(20, 24)

/** Runs a package's executable with the given Node.js binary. */
function runBin(executable, bin, ...args) {
  return project.run(executable, project.path('node_modules', bin), ...args)
}
const TSX = 'tsx/dist/cli.mjs'
const JEST = 'jest/bin/jest.js'
const VITEST = 'vitest/vitest.mjs'
const MOCHA = 'mocha/bin/mocha.js'

/** Adds a type annotation to smoke.mjs so that the loader must transform it. */
project.must(
  process.execPath,
  '--input-type=module',
  '--eval',
  `import { readFileSync, writeFileSync } from 'node:fs'
   const source = readFileSync('smoke.mjs', 'utf8')
   writeFileSync('smoke.mts', source.replace('const main = async ()', 'const main = async (): Promise<void>'))`,
)

/** The test body shared by all runners. */
const body = `
  const dir = mkdtempSync(join(tmpdir(), 'walrus-loaded-'))
  const wal = await openWal(join(dir, 'log'), { encoding: json(), segmentMaxBytes: 4096 })
  for (let i = 0; i < 100; i++) wal.append({ i, pad: 'x'.repeat(100) })
  await wal.append('last')
  let code = 'opened'
  await openWal(join(dir, 'log')).catch(error => { code = error instanceof WalError && error instanceof Error ? error.code : String(error) })
  let count = 0
  for await (const _ of streams ? wal.readable({ live: false }) : wal.replay()) count++
  await wal.close()
  const follower = await followWal(join(dir, 'log'), { encoding: json() })
  const last = await follower.get(101)
  await follower.close()
  const { ok } = await verifyWal(join(dir, 'log'))
  rmSync(dir, { recursive: true })
  return [code, count, last.data, ok, wal.segments === undefined].join()`
const EXPECTED = 'WAL_LOCKED,101,last,true,false'
const modules = [
  ['node:fs', '{ mkdtempSync, rmSync }'],
  ['node:os', '{ tmpdir }'],
  ['node:path', '{ join }'],
  ['walrus-wal', '{ followWal, json, openWal, WalError }'],
  ['walrus-wal/admin', '{ verifyWal }'],
]
const work = `async function work({ streams = true } = {}) {${body}\n}`
const imported = `${modules.map(([from, names]) => `import ${names} from '${from}'`).join('\n')}\n${work}`
const required = `${modules.map(([from, names]) => `const ${names} = require('${from}')`).join('\n')}\n${work}`
/** Faking nextTick stalls all streams, including Node's own, but must not stall the log. */
const fakeTimers = [
  ['', '{ now: 1234 }', '{ streams: false }'],
  [' but nextTick', "{ now: 1234, doNotFake: ['nextTick', 'queueMicrotask'] }", ''],
]
const renderTests = options =>
  [
    `test('a log', async () => { expect(await work()).toBe('${EXPECTED}') }, 30000)`,
    ...options.map(
      ([name, fakes, args]) => `test('fake timers${name}', async () => {
  jest.useFakeTimers(${fakes})
  try { expect(await work(${args})).toBe('${EXPECTED}') } finally { jest.useRealTimers() }
}, 30000)`,
    ),
  ].join('\n')
const jestTest = renderTests(fakeTimers)

project.write('jest-cjs/log.test.cjs', `${required}\n${jestTest}`)
project.write('jest-cjs/jest.config.cjs', `module.exports = { testMatch: ['**/*.test.cjs'], rootDir: __dirname }`)
project.write('jest-esm/log.test.mjs', `import { jest } from '@jest/globals'\n${imported}\n${jestTest}`)
project.write(
  'jest-esm/jest.config.cjs',
  `module.exports = { testMatch: ['**/*.test.mjs'], rootDir: __dirname, transform: {} }`,
)
await writeSampleTests(project)
project.write(
  'vitest/log.test.mjs',
  `import { expect, test, vi } from 'vitest'\n${imported}\n${renderTests([['', '{ now: 1234 }', '']]).replaceAll('jest.', 'vi.')}`,
)
const mochaTest = [
  `it('a log', async () => { assert.equal(await work(), '${EXPECTED}') }).timeout(30000)`,
  ...fakeTimers.map(
    ([name, fakes, args]) => `it('fake timers${name}', async () => {
  const clock = sinon.useFakeTimers(${fakes.replace('doNotFake', 'toNotFake')})
  try { assert.equal(await work(${args}), '${EXPECTED}') } finally { clock.restore() }
}).timeout(30000)`,
  ),
].join('\n')
project.write(
  'mocha/log.test.mjs',
  `import assert from 'node:assert'\nimport sinon from 'sinon'\n${imported}\n${mochaTest}`,
)
project.write(
  'mocha/log.test.cjs',
  `const assert = require('node:assert')\nconst sinon = require('sinon')\n${required}\n${mochaTest}`,
)

project.write(
  'tsconfig.json',
  JSON.stringify({
    compilerOptions: { module: 'nodenext', target: 'es2022', types: ['node'] },
    include: ['smoke.mts'],
  }),
)

const passed = ({ status, output }) => (status === 0 ? undefined : `exit code ${status}\n${output.slice(-3000)}`)

/** Jest hides the 'warning' event from a test, so only its output shows that the sample of a full disk has warned. */
const passedAndWarned = result =>
  passed(result) ?? (result.output.includes('WalrusWarning: no space left') ? undefined : 'no warning was printed')

/** Instruments the package itself. */
function istanbul() {
  project.must(
    process.execPath,
    '--input-type=module',
    '--eval',
    `import { cpSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
     import instrument from 'istanbul-lib-instrument'

     cpSync('node_modules/walrus-wal', 'instrumented/node_modules/walrus-wal', { recursive: true })
     cpSync('smoke.mjs', 'instrumented/smoke.mjs')
     const dist = 'instrumented/node_modules/walrus-wal/dist/'
     for (const name of readdirSync(dist).filter(each => /\\.c?js$/.test(each))) {
       const instrumenter = instrument.createInstrumenter({ esModules: name.endsWith('.js'), compact: false })
       writeFileSync(dist + name, instrumenter.instrumentSync(readFileSync(dist + name, 'utf8'), dist + name))
     }
     if (!readFileSync(dist + 'core.js', 'utf8').includes('cov_')) throw new Error('not instrumented')`,
  )
  return smokeFailure(project.run(process.execPath, 'instrumented/smoke.mjs'))
}

const cases = [
  ['tsx', () => smokeFailure(runBin(process.execPath, TSX, 'smoke.mts'))],
  ['istanbul', istanbul],
  [
    'nyc',
    () =>
      smokeFailure(
        runBin(
          process.execPath,
          'nyc/bin/nyc.js',
          '--silent',
          '--exclude-node-modules=false',
          process.execPath,
          'smoke.mjs',
        ),
      ),
  ],
  [
    'c8',
    () =>
      smokeFailure(
        runBin(process.execPath, 'c8/bin/c8.js', '--exclude-node-modules=false', process.execPath, 'smoke.mjs'),
      ),
  ],
  ['type stripping, Node.js 24', () => smokeFailure(project.run(nodes['Node.js 24'], 'smoke.mts'))],
  ['vitest', () => passed(runBin(nodes['Node.js 24'], VITEST, 'run', 'vitest'))],
]
for (const [name, executable] of Object.entries(nodes)) {
  cases.push(
    [
      `ts-node ESM, ${name}`,
      () => smokeFailure(project.run(executable, '--no-warnings', '--loader', 'ts-node/esm', 'smoke.mts')),
    ],
    [
      `jest, CommonJS, ${name}`,
      () => passedAndWarned(runBin(executable, JEST, '--config', 'jest-cjs/jest.config.cjs')),
    ],
    [
      `jest, ES modules, ${name}`,
      () =>
        passedAndWarned(
          project.run(
            executable,
            '--experimental-vm-modules',
            project.path('node_modules', JEST),
            '--config',
            'jest-esm/jest.config.cjs',
          ),
        ),
    ],
    [`mocha and sinon, ${name}`, () => passed(runBin(executable, MOCHA, 'mocha/log.test.mjs', 'mocha/log.test.cjs'))],
  )
}
await report('loaders', cases)
project.remove()
