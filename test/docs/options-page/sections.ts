export interface Section {
  title: string
  calls: string[]
  /** What a user must know about these options that the comment of no single one can say. */
  note?: string
}

export const INTRODUCTION = `# Options

<!-- Generated from the TSDoc comments in src/ by \`npx vitest run test/docs/options --update\`. -->

This page lists the options of every stable call of the [API](../api.md). An option without a default is off, unless it is marked as required.
Names that end in \`Ms\` are in milliseconds. Your editor shows the exact types, further details and the error codes.`

/** Each option that many calls take, and the call whose comment describes it. */
export const COMMON_OPTIONS = {
  signal: 'wal.drained',
  ref: 'wal.drained',
  onProgress: 'wal.verify',
  logger: 'openWal',
  fileMode: 'openWal',
  fileSystem: 'openWal',
}

export const SECTIONS: Section[] = [
  { title: 'Opening a log', calls: ['openWal'] },
  { title: 'Following', calls: ['followWal'] },
  { title: 'Sharing', calls: ['shareWal'] },
  {
    title: 'JSON',
    calls: ['json'],
    note: "An object with a `toJSON` method is stored as that method's result. A value can be nested up to 256 levels deep, and a view's state deeper.",
  },
  {
    title: 'Appending',
    calls: [
      'wal.append',
      'wal.appendBatch',
      'wal.appendEntries',
      'wal.submit',
      'wal.deleteKey',
      'transaction.append',
      'transaction.commit',
    ],
    note: 'With `wal.appendEntries()`, each entry has the options of `transaction.append()` as its properties.',
  },
  { title: 'Transactions', calls: ['wal.transaction'] },
  { title: 'Write streams', calls: ['wal.writable', 'wal.transform', 'appendTo'] },
  {
    title: 'Lines',
    calls: ['lines'],
    note: "A write stream takes `as`, `maxLineBytes` and `unterminated` only with `input: 'lines'`.",
  },
  { title: 'Atomic writes', calls: ['wal.atomicWritable'] },
  {
    title: 'Reading',
    calls: [
      'wal.tail',
      'wal.replay',
      'wal.readable',
      'observe',
      'sendEvents',
      'wal.get',
      'wal.getRange',
      'wal.getMany',
    ],
  },
  { title: 'Listing keys', calls: ['wal.keys'] },
  {
    title: 'Waiting',
    calls: [
      'consumer.waitForProcessed',
      'consumer.waitForCaughtUp',
      'wal.waitForProcessed',
      'wal.waitForCommit',
      'wal.waitForDurable',
      'wal.drained',
      'wal.catchUp',
      'wal.sync',
      'shipper.waitForShipped',
      'shipper.flush',
    ],
  },
  { title: 'Consumers', calls: ['wal.consumer'] },
  { title: 'Runs', calls: ['consumer.run', 'consume'] },
  { title: 'Chunks', calls: ['consumer.chunks'] },
  {
    title: 'Forwarding',
    calls: ['forwardToHttp'],
    note: 'The forwarder has its own [error policy](sinks.md#failures).',
  },
  { title: 'Read models', calls: ['readModel', 'model.run'] },
  { title: 'Projections', calls: ['project', 'projectToPostgres'] },
  { title: 'Scans', calls: ['scanLog'] },
  {
    title: 'Snapshots',
    calls: ['snapshotStore', 'snapshots.prune'],
  },
  { title: 'Aggregates', calls: ['aggregates', 'aggregate.update', 'command', 'commandContext.append'] },
  { title: 'Truncating', calls: ['wal.truncateBefore'] },
  { title: 'Compacting', calls: ['wal.compact'] },
  { title: 'Backing up and verifying', calls: ['wal.backup', 'wal.verify', 'backupWal', 'verifyWal', 'inspectWal'] },
  { title: 'Copying', calls: ['copyWal'] },
  { title: 'Repairing', calls: ['repairWal'] },
  { title: 'Trimming', calls: ['trimWal'] },
  { title: 'Shipping', calls: ['shipWal', 'shipper.close'] },
  { title: 'S3', calls: ['s3'] },
  { title: 'Reading an archive', calls: ['restoreWal', 'restoreReadModels', 'verifyArchive', 'pruneArchive'] },
]
