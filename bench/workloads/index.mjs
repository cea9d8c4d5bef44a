import { buffer } from './buffer.mjs'
import { cluster } from './cluster.mjs'
import { commands } from './commands.mjs'
import { consumers } from './consumers.mjs'
import { examples } from './examples.mjs'
import { followers } from './followers.mjs'
import { history } from './history.mjs'
import { imports } from './imports.mjs'
import { jetstream } from './jetstream.mjs'
import { keys } from './keys.mjs'
import { large } from './large.mjs'
import { lifecycle } from './lifecycle.mjs'
import { lines } from './lines.mjs'
import { logs } from './logs.mjs'
import { models } from './models.mjs'
import { operations } from './operations.mjs'
import { payments } from './payments.mjs'
import { footprint, jobs, peers } from './peers.mjs'
import { producers } from './producers.mjs'
import { reasons } from './reasons.mjs'
import { recorder } from './recorder.mjs'
import { service } from './service.mjs'
import { shop } from './shop.mjs'
import { stalls } from './stalls.mjs'
import { state } from './state.mjs'
import { sustained } from './sustained.mjs'
import { trickle } from './trickle.mjs'
import { unique } from './unique.mjs'
import { views } from './views.mjs'

/**
 * @typedef {object} Workload
 * @property {string} name
 * @property {string} title
 * @property {string} unit For a rate such as 'entries/s', 'µs' and 'µs CPU', the step is repeated and timed, and
 *   returns its number of operations. For any other unit, it runs once per round and returns the measured value.
 * @property {Record<string, (context: object) => Promise<() => number | Promise<number>>>} contenders Each sets up and
 *   returns its step. The first must be 'walrus-wal'. See lib/worker.mjs for the context. If a step gets slower
 *   with each call, give it a `maxOperations` property, which ends a round early. If it works in other processes,
 *   keep their total CPU time in its `childCpuMs` property.
 * @property {number} [target] Maximum cost relative to the other contender, or maximum value if there is none.
 * @property {(contender: string, directory: string) => object} [env] Environment variables for a contender's process.
 * @property {number} [warmUpMs] For code paths that V8 takes longer to optimize. 0 skips the warm-up.
 * @property {number} [maxRounds] Limits the rounds of a process, for steps that take seconds.
 * @property {number} [processes] Divides the rounds among this many processes per contender.
 * @property {boolean} [singleRound] For counts that need no warm-up or repetition.
 * @property {boolean} [isOptIn] Runs only if it or its group is named.
 * @property {(context: object) => unknown} [skip] Returns a reason if the workload cannot run.
 * @property {(contender: string) => unknown} [skipContender] Returns a reason if it must run without that peer.
 */

/** @type {(Workload & { group: string })[]} */
export const workloads = Object.entries({
  logs,
  jobs,
  footprint,
  payments,
  recorder,
  buffer,
  trickle,
  state,
  shop,
  examples,
  reasons,
  producers,
  unique,
  imports,
  followers,
  peers,
  lines,
  operations,
  keys,
  commands,
  sustained,
  consumers,
  service,
  cluster,
  history,
  models,
  views,
  stalls,
  lifecycle,
  large,
  jetstream,
}).flatMap(([group, members]) => members.map(workload => ({ ...workload, group })))
