import { randomBytes } from 'node:crypto'
import type { WalReader } from '../core/types.js'
import { checkArgument } from '../core/validate.js'
import { systemClock } from '../util/clock.js'
import { adapted, answerWeb, type Inspector } from './adapters.js'
import { type Answer, jsonAnswer, type Question, Refusal } from './answer.js'
import { Epochs } from './epochs.js'
import { Guard } from './guard.js'
import { checkInspectorOptions, type InspectorOptions } from './options.js'
import { answerTo } from './routes.js'
import { Sampler } from './sampler.js'
import { type InspectedLog, openLog } from './source.js'
import { Verification } from './verification.js'

const TOKEN_BYTES = 24

/** On every answer. The page loads nothing from anywhere else, and nobody may have it in a frame. */
const HEADERS = {
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  'cache-control': 'no-store',
  'cross-origin-opener-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'referrer-policy': 'no-referrer',
  'x-content-type-options': 'nosniff',
  'x-frame-options': 'DENY',
}

const logRule = {
  must: 'be a log, as openWal and followWal give it',
  isType: (value: unknown) => ['replay', 'segments', 'verify'].every(name => typeof Object(value)[name] === 'function'),
}

/**
 * A page in the browser that shows a log: segments, entries as they come, consumers, rates and latencies, the disk, a verification. What
 * it returns is the handler itself, for node:http, express, fastify and hono; docs/operations/inspector.md has a server of each. Read-only, protected
 * by a token and for this machine alone, unless told otherwise. It keeps no process alive, and the log's closing ends its looking.
 *
 * Throws WAL_INVALID_OPTION, and a TypeError for what is no log or has a wrong type.
 */
export function inspectorFor(wal: WalReader<unknown>, options: InspectorOptions = {}): Inspector {
  checkArgument('inspectorFor()', 'wal', wal, logRule)
  return inspectorOf(openLog(wal), options)
}

/** As `inspectorFor`, of a log whose consumers are known otherwise. */
export function inspectorOf(log: InspectedLog, options: InspectorOptions): Inspector {
  checkInspectorOptions(options)
  const token = options.token === false ? undefined : (options.token ?? randomBytes(TOKEN_BYTES).toString('base64url'))
  const guard = new Guard(token, options)
  const sampler = new Sampler(log, systemClock)
  const verification = new Verification(log.reader, systemClock.now)
  const parts = { log, options, sampler, verification, epochs: new Epochs(log.reader.directory), now: systemClock.now }
  let isClosed = false
  const answer = async (question: Question, base: string): Promise<Answer> => {
    try {
      guard.admit(question)
      if (isClosed) throw new Refusal(410, 'The inspector was closed.')
      return secured(await answerTo(question, parts), guard.cookieFor(question, base))
    } catch (error) {
      return secured(refused(error), undefined)
    }
  }
  const close = () => {
    isClosed = true
    sampler.close()
    verification.stop()
  }
  const fetch: Inspector['fetch'] = request => answerWeb(request, answer, { base: options.path ?? '/' })
  return Object.assign(adapted(answer, options.path), { token, fetch, close }) as Inspector
}

function secured(answer: Answer, cookie: string | undefined): Answer {
  return {
    ...answer,
    headers: { ...HEADERS, ...answer.headers, ...(cookie === undefined ? {} : { 'set-cookie': cookie }) },
  }
}

/** A fault of ours, or of the log's, must not end the server that the inspector is a guest of. */
function refused(error: unknown): Answer {
  const status = error instanceof Refusal ? error.status : 500
  return jsonAnswer({ error: error instanceof Error ? error.message : String(error) }, status)
}
