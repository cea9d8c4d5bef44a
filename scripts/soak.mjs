// Usage: npm run soak -- NAME [ARGUMENT...]
// Runs one of the long tests, and passes the arguments on to it. Without a name, it lists them.
import { spawn } from 'node:child_process'
import { once } from 'node:events'

const BUILD = 'scripts/build.mjs'
const VITEST = 'node_modules/vitest/vitest.mjs run'
const compile = folder => `node_modules/typescript/bin/tsc -p test/system/${folder}`
const inFull = { WALRUS_SOAK: '1' }

/** Each of the `commands` is the arguments of one Node.js process. */
const TESTS = {
  all: {
    about: 'The soak tier, within a time budget: [--minutes 60] [--seed N] [step ...]',
    commands: ['scripts/soak-steps.mjs'],
  },
  crash: {
    about: 'Power loss and faults at each I/O operation, and the claims fuzzer',
    commands: [compile('crash'), '--single-threaded-gc build/crash/test/system/crash/main.js'],
  },
  states: {
    about: 'Each call in each state of a log, with each sequel and sync policy: [-t PATTERN]',
    commands: [`${VITEST} test/system/states/states.integration.test.ts`],
    env: inFull,
  },
  corruption: {
    about: 'Flipped bits, swapped files and invalid headers',
    commands: [compile('crash'), 'build/crash/test/system/crash/structure/main.js --count 100000'],
  },
  repair: {
    about: 'Whole applications after damage, a restore and a repair: [--minutes 10] [--seed N] [--count N]',
    commands: [compile('repair'), 'build/repair/test/system/repair/main.js'],
  },
  fuzz: {
    about: 'Random programs against a model',
    commands: [compile('fuzz'), 'build/fuzz/test/system/fuzz/main.js'],
  },
  simulate: {
    about: 'Whole applications in virtual time',
    commands: ['--single-threaded-gc --min-semi-space-size=32 scripts/simulate.mjs'],
  },
  recorder: {
    about: 'The recorder example on a year of weather, through 30 kills: [-t PATTERN]',
    commands: [BUILD, `${VITEST} test/examples/recorder.integration.test.ts`],
    env: inFull,
  },
  kill9: {
    about: 'Killed processes: [log|archive|consumers]',
    commands: [BUILD, compile('kills'), 'build/kills/main.js'],
  },
  mutants: {
    about: 'Broken lines that the tests must notice',
    commands: [BUILD, compile('mutants'), 'build/mutants/test/system/mutants/main.js'],
  },
  'slow-machine': {
    about: 'The unit tests, with late fsyncs and a stalling event loop: [FILE...]',
    commands: [BUILD, `${VITEST} --project unit*`],
    // The workers mostly sleep.
    env: { WALRUS_SLOW_MACHINE: '1', VITEST_MAX_WORKERS: '12' },
  },
  mounts: {
    about: 'Real file systems and mount options',
    commands: [BUILD, 'test/system/mounts/main.mjs'],
  },
  powercuts: {
    about: 'Power loss on loop devices',
    commands: [BUILD, `${VITEST} test/system/kernel/power-loss.integration.test.ts`],
    env: inFull,
  },
  failover: {
    about: "Killed NATS servers, and the guide's program beside a server that is cut off",
    commands: [BUILD, `${VITEST} test/extensions/jetstream/failover.integration.test.ts`],
    env: inFull,
  },
  rig: {
    about: 'Partitions, power loss and bad disks on three NATS servers, with two controls: [--jobs 2] [scenario ...]',
    commands: [BUILD, compile('rig'), 'build/rig/system/rig/main.js'],
  },
  allocations: {
    about: 'The bytes that common calls allocate',
    commands: [
      BUILD,
      '--expose-gc --no-concurrent-recompilation --min-semi-space-size=256 --max-semi-space-size=256 bench/allocations.mjs',
    ],
  },
}

const [name, ...extra] = process.argv.slice(2)
if (!Object.hasOwn(TESTS, name)) {
  console.error('Usage: npm run soak -- NAME [ARGUMENT...]\n')
  for (const [known, { about }] of Object.entries(TESTS)) console.error(`  ${known.padEnd(14)}${about}`)
  process.exit(2)
}

const { commands, env } = TESTS[name]
let child
// The child may have servers and mounts to clean up, so it gets the signal, and this process waits for it.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => child.kill(signal))
for (const command of commands) {
  const args = [...command.split(' '), ...(command === commands.at(-1) ? extra : [])]
  child = spawn(process.execPath, args, { stdio: 'inherit', env: { ...process.env, ...env } })
  const [code] = await once(child, 'exit')
  if (code !== 0) process.exit(code ?? 1)
}
