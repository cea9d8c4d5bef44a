export type { FastifyLike, HonoLike, Inspector, WebRequest } from './adapters.js'
export { inspectorFor } from './inspector.js'
export type { InspectorOptions } from './options.js'
