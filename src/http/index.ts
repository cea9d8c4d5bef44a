/**
 * Forward a log's entries to an HTTP endpoint.
 * @module walrus-wal/http
 */

export { type ForwardOptions, forwardToHttp, type HttpHeaders } from './forward.js'
export { HttpError } from './response.js'
