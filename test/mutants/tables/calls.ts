import type { Mutant } from '../mutant.js'

const SHARED = ['test/shared/serve.test.ts']
const OVERLOAD = ['test/calls/overload.test.ts']
const JETSTREAM = ['test/jetstream/serve.test.ts']

export const CALLS: readonly Mutant[] = [
  {
    name: 'inherited names count as functions of serve',
    file: 'src/calls/call-runner.ts',
    from: '!Object.hasOwn(this.#functions, name)',
    to: '!(name in this.#functions)',
    suites: SHARED,
    tests: 'inherited names',
  },
  {
    name: 'a call is sent again after the owner has crashed',
    file: 'src/shared/requests.ts',
    from: 'request.isAppend || request.isFunction',
    to: 'request.isAppend',
    suites: SHARED,
    tests: 'after a crash',
  },
  {
    name: 'a shared log closes while functions are running',
    file: 'src/shared/owner.ts',
    from: '      await this.#runner?.stop(this.#options.timeoutMs)\n',
    to: '',
    suites: SHARED,
    tests: 'clean handovers|outlasts close',
  },
  {
    name: 'a burst starts without a turn of the event loop',
    file: 'src/calls/start-queue.ts',
    from: 'this.#busyMs < SLICE_MS',
    to: 'true',
    suites: OVERLOAD,
    tests: 'computing burst',
  },
  {
    name: 'a waiting call starts on a log that has failed',
    file: 'src/calls/call-runner.ts',
    from: 'this.#unanswered.has(call) && isUsable()',
    to: 'this.#unanswered.has(call)',
    suites: OVERLOAD,
    tests: 'log has failed',
  },
  {
    name: 'a full disk counts as waiting for a key',
    file: 'src/calls/wait-limit.ts',
    from: 'if (!this.#isLogBlocked()) ',
    to: '',
    suites: OVERLOAD,
    tests: 'full disk',
  },
  {
    name: 'an unconfirmed JetStream writer runs calls',
    file: 'src/jetstream/call-server.ts',
    from: ' && !internalsOf(owned)!.log.isUnconfirmed',
    to: '',
    suites: JETSTREAM,
    tests: 'replaced writer',
  },
  {
    name: 'a call is sent again after its reply was lost',
    file: 'src/jetstream/call-client.ts',
    from: "call.reject(new WalError('WAL_OUTCOME_UNKNOWN', message))",
    to: 'call.resolve(undefined)',
    suites: JETSTREAM,
    tests: 'reply is lost',
  },
]
