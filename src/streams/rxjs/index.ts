/**
 * RxJS adapters.
 * @module walrus-wal/rxjs
 */

export { appendTo } from './append-to.js'
export { type ObserveOptions, observe, type ProjectOptions } from './observe.js'
export { type ProjectionOptions, type ProjectionProgress, projection } from './projection.js'
