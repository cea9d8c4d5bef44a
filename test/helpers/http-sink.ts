import type { IncomingHttpHeaders, ServerResponse } from 'node:http'
import { buffer } from 'node:stream/consumers'
import { gunzipSync } from 'node:zlib'
import { onTestFinished } from 'vitest'
import { serve } from './http-server.js'

export interface Received {
  url: string
  headers: IncomingHttpHeaders
  body: string
  lines: string[]
}

/** Returns a status, or undefined if it answers by itself or not at all. */
export type Answer = (request: Received, response: ServerResponse) => number | undefined | ServerResponse

/** An HTTP server that lives until the test ends. `stored` has the lines for which `answer` has returned a 2xx status. */
export async function startSink(answer: Answer = () => 204) {
  const sink = { answer, requests: [] as Received[], stored: [] as string[] }
  const server = await serve(async (request, response) => {
    // The upload fails if the test kills the sender.
    const bytes = await buffer(request).catch(() => undefined)
    if (bytes === undefined) return

    const body = (request.headers['content-encoding'] === 'gzip' ? gunzipSync(bytes) : bytes).toString()
    const received = { url: request.url!, headers: request.headers, body, lines: body.replace(/\n$/, '').split('\n') }
    sink.requests.push(received)
    const status = sink.answer(received, response)
    if (typeof status !== 'number') return
    if (status < 300) for (const line of received.lines) sink.stored.push(line)
    response.writeHead(status).end()
  })
  onTestFinished(() => void server[Symbol.dispose]())
  return Object.assign(sink, { url: server.url })
}
