/**
 * A log replicated by NATS JetStream.
 * @experimental
 * @module walrus-wal/jetstream
 */

export { type FollowJetStreamOptions, followJetStreamWal } from './follow.js'
export { type JetStreamWalOptions, openJetStreamWal } from './open.js'
export type { JetStreamRetentionOptions } from './retention.js'
export { type JetStreamService, type ServeJetStreamOptions, serveJetStreamWal } from './serve.js'
export type { JetStreamOptions } from './session.js'
