import { brotliDecompressSync } from 'node:zlib'
import { WalError } from '../core/errors.js'
import { systemClock } from '../util/clock.js'
import { type Answer, jsonAnswer, type Question, Refusal, textAnswer } from './answer.js'
import { assetNamed } from './assets.js'
import { entryAt, found, indexAt, windowOf } from './entries.js'
import { type StateConfig, stateOf } from './state.js'

type Route = (config: StateConfig, query: URLSearchParams) => Promise<Answer> | Answer

/** All that can be asked for, beside the page's own files. */
const routes: Readonly<Record<string, Route>> = {
  'GET api/state': async (parts, query) => jsonAnswer(await stateOf(parts, numberIn(query, 'since', 0))),
  'GET api/entries': async ({ log }, query) =>
    jsonAnswer(await windowOf(log.reader, numberIn(query, 'from', 1), numberIn(query, 'count', 100))),
  'GET api/entry': async ({ log }, query) => jsonAnswer(await entryAt(log.reader, numberIn(query, 'index'))),
  'GET api/at': async ({ log }, query) => jsonAnswer({ index: await indexAt(log.reader, timeIn(query)) }),
  'GET api/find': async ({ log }, query) => {
    const asked = { from: numberIn(query, 'from', 1), limit: numberIn(query, 'limit', 100) }
    return jsonAnswer(await found(log.reader, { ...asked, filter: query.get('filter') ?? '' }, systemClock))
  },
  'POST api/verify': ({ verification }) => {
    verification.start()
    return jsonAnswer({}, 202)
  },
  'DELETE api/verify': ({ verification }) => {
    verification.stop()
    return jsonAnswer({}, 202)
  },
  'POST api/seek': seek,
}

/** Answers who was let in. Throws a Refusal; what the log itself refuses is told as an answer. */
export async function answerTo(question: Question, config: StateConfig): Promise<Answer> {
  const { method, path, query } = question
  const known = method === 'HEAD' ? 'GET' : method
  const route = Object.hasOwn(routes, `${known} ${path}`) ? routes[`${known} ${path}`] : undefined
  if (route === undefined) return fileAnswer(question)
  try {
    return await route(config, query)
  } catch (error) {
    if (!(error instanceof WalError) && !(error instanceof TypeError)) throw error
    return jsonAnswer({ code: (error as { code?: string }).code, error: error.message }, 409)
  }
}

function fileAnswer({ method, path, slashed, header }: Question): Answer {
  if (slashed !== undefined) return { ...textAnswer(308, slashed), headers: { location: slashed } }
  const asset = assetNamed(path)
  if (asset === undefined) return textAnswer(404, 'Not found.')
  if (method !== 'GET' && method !== 'HEAD') return textAnswer(405, 'This can only be got.')
  const headers = { 'content-type': asset.type }
  // Browsers ask for it where the connection is encrypted.
  if (/\bbr\b/.test(header('accept-encoding') ?? ''))
    return { status: 200, headers: { ...headers, 'content-encoding': 'br' }, body: asset.brotli }
  return { status: 200, headers, body: brotliDecompressSync(asset.brotli) }
}

async function seek({ log, options }: StateConfig, query: URLSearchParams): Promise<Answer> {
  if (!options.allowChanges || log.seek === undefined)
    throw new Refusal(
      403,
      'Nothing can be changed here: the inspector was started without allowChanges (--allow-changes).',
    )
  const name = query.get('consumer') ?? ''
  const to = query.get('to')
  const consumers = await log.consumers()
  if (!consumers.some(consumer => consumer.name === name)) throw new Refusal(404, `There is no consumer '${name}'.`)
  await log.seek(name, to === 'start' || to === 'end' ? to : numberIn(query, 'to'))
  return jsonAnswer({})
}

function numberIn(query: URLSearchParams, name: string, otherwise?: number): number {
  const given = query.get(name)
  if (given === null && otherwise !== undefined) return otherwise
  const value = Number(given)
  if (given === null || given.trim() === '' || !Number.isSafeInteger(Math.floor(value)) || value < 0)
    throw new Refusal(400, `'${name}' has to be a number of 0 or more.`)
  return name === 'since' ? value : Math.floor(value)
}

function timeIn(query: URLSearchParams): number {
  const given = query.get('time') ?? ''
  const value = /^\d+(\.\d+)?$/.test(given) ? Number(given) : Date.parse(given)
  if (Number.isFinite(value)) return value
  throw new Refusal(400, `'time' has to be a time such as 2026-03-01T12:00Z, or milliseconds since 1970.`)
}
