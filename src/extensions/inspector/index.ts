/**
 * The web inspector, for mounting in an HTTP server.
 * @experimental
 * @module walrus-wal/inspector
 */

export type { FastifyLike, HonoLike, Inspector, WebRequest } from './adapters.js'
export { inspectorFor } from './inspector.js'
export type { InspectorOptions } from './options.js'
