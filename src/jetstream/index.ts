/**
 * A log replicated by NATS JetStream.
 * @module walrus-wal/jetstream
 */

export { type FollowJetStreamOptions, followJetStreamWal } from './follow.js'
export { type JetStreamWalOptions, openJetStreamWal } from './open.js'
export { JETSTREAM_UNSUPPORTED } from './support.js'
