// Everything that an oracle tolerates, with the sentence of the documentation that allows it. exceptions.test.ts checks
// that the sentences are still there. If no sentence allows a behavior, fix the product or document the behavior.

const CALLS = 'docs/reference/calls.md'
const CONSUMERS_GUIDE = 'docs/guides/consumers.md'
const CONSUMERS = 'docs/reference/consumers.md'
const SINKS = 'docs/reference/sinks.md'
const DURABILITY = 'docs/reference/durability.md'
const RETENTION = 'docs/reference/retention.md'
const TYPES = 'src/core/types.ts'

export const EXCEPTIONS = {
  // ---- entries may be repeated
  crash: [CONSUMERS_GUIDE, 'After a crash, everything after the stored checkpoint is redelivered.'],
  restore: ['docs/reference/semantics.md', 'Delivery is at least once.'],
  failedCheckpoint: [CONSUMERS_GUIDE, 'It delivers every entry **at least once** and resumes after a restart.'],
  abortedCall: [CONSUMERS_GUIDE, 'is redelivered; `close()` waits up to 1 s for the handler'],
  droppedHint: [CONSUMERS, 'Without the hint, everything after `checkpointIndex` is delivered again'],
  corruptHintRange: [CONSUMERS, 'a corrupt entry in its range'],
  hintWithoutTail: [CONSUMERS, "kept, unless that key's last entry was truncated or did not fit in the file."],
  unorderedTimestamps: [CONSUMERS, 'A restart in between gives it up again.'],

  // ---- entries may be missed
  seek: [TYPES, 'Sets the next entry to deliver.'],
  dropOldest: [RETENTION, 'as the write needs, regardless of holds and limits.'],
  manualTruncation: [CONSUMERS_GUIDE, 'Unprocessed entries were deleted.'],
  erasureWithoutHold: ['docs/reference/compaction.md', 'A consumer that lags then never receives the erased entries.'],
  lostRangeOfOneKey: [CONSUMERS, 'Other keys may have received their entries in that range'],
  smallLog: [
    RETENTION,
    'A log of less than 256 KiB has only a few segments, so one of them can be most of its backlog.',
  ],
  tinyLog: [RETENTION, 'Each rotation then pauses the log or drops the newest entries, even if the consumers keep up.'],
  expiry: [TYPES, '`onError` and `maxRejectionsInRow` do not apply.'],
  ageAtAttempt: [CONSUMERS, 'that age while the dead letters are written.'],
  compressedCopy: [RETENTION, 'it also keeps one `segmentMaxBytes` free for the compressed'],
  mergedWrite: [RETENTION, 'The log merges queued appends into larger writes'],

  // ---- a run may fail
  stopPolicy: [CONSUMERS_GUIDE, '`run()` rejects, and the next run starts with the same chunk.'],
  missingEntries: [CONSUMERS_GUIDE, 'A consumer never skips missing entries. It fails with `WAL_TRUNCATED` instead.'],
  failedOnLost: [TYPES, 'and otherwise the run rejects.'],
  storageError: [CONSUMERS, 'can be retried, but stop the run instead of causing a skip or a dead letter.'],
  unsettledRun: ['docs/reference/errors.md', 'long as a handler call or a dead letter is pending.'],
  unsyncedReserve: [DURABILITY, 'The reserve is not synced, so a power loss soon after it was written can free it'],
  undecodableEntry: [CONSUMERS, 'The policy applies to that entry without a handler call'],
  missingKeyTable: [
    DURABILITY,
    'A sealed segment is scanned too if a crash, a full disk or `truncateAfter()` has left it without a valid table.',
  ],
  lostProducers: [
    DURABILITY,
    'The next segment records the loss, so those calls, `health()` and verification fail until',
  ],
  damagedHeader: [DURABILITY, "The log may not open if the block hits a segment's header, which is in the first 4 KiB"],
  failedFollower: [DURABILITY, 'A follower can then fail too, and must be opened again.'],
  damagedEntry: [DURABILITY, 'A forward read delivers the entries up to the damaged commit, and then fails.'],

  // ---- work may wait
  fullDisk: [RETENTION, 'the log stays paused until you free space.'],
  spaceBackoff: [RETENTION, 'after 1 s, and doubles that delay up to 60 s.'],
  pausedLog: [RETENTION, 'keeps the appends that the log had already accepted pending.'],
  failingCompression: [RETENTION, 'failing, the log pauses.'],
  backupHoldsSpace: [RETENTION, 'the log pauses if a running backup holds the space.'],
  followerLag: [CONSUMERS, 'A follower sees a removal at its next poll.'],
  noTimeout: [CONSUMERS_GUIDE, 'Set `handlerTimeoutMs`, or a few endpoints that never answer will occupy every slot.'],
  timeoutTooShort: [CONSUMERS_GUIDE, 'then treats it as failed with `WAL_TIMEOUT`.'],
  wholeBatches: [CONSUMERS_GUIDE, 'is retried, skipped or dead-lettered as a whole.'],
  keyLimit: [CONSUMERS_GUIDE, 'Delivery pauses while 1,024 keys are unfinished'],
  expiredAtSink: [CONSUMERS, 'By default, a failure stops the run and nothing expires.'],
  seekWaitsForCalls: [CONSUMERS, 'After `seek()`, no call starts until the calls in flight have settled'],
  truncatedRun: [CONSUMERS, 'has removed an entry that a run has read, the run starts no more calls'],
  unreadLoss: [CONSUMERS, 'One for entries that the run had not read yet blocks all later entries.'],
  retrySlots: [CONSUMERS, 'get at most half of the slots'],
  onlySlot: [CONSUMERS, 'With `concurrency: 1`, each call that hangs delays every key.'],
  sharedRateLimit: [CONSUMERS, 'the retries of a failing key use it up too.'],
  sizeSearch: [CONSUMERS, 'From the third failure on, the retries get smaller: half, then a quarter, down to one.'],
  backoffOutlastsFault: [CONSUMERS, 'It delays the failing key, or the whole run without `concurrency`.'],
  retryAfterPausesRun: [SINKS, 'With `concurrency`, the pause applies to every'],

  // ---- a call may fail, or start late
  hiddenQueue: [CALLS, 'Otherwise an overload still ends in unknown outcomes.'],
  lostOwner: [
    CALLS,
    'The owner crashed or froze, a NATS message was lost, or the function took longer than `timeoutMs`.',
  ],
  waitCountsFromSending: [CALLS, 'The wait counts from when its process could first send it to this owner.'],

  // ---- health() may pass or fail
  aheadOfFollower: ['docs/reference/semantics.md', 'The consumer waits and counts as stalled, so `health()` fails.'],
  retryingKeys: [CONSUMERS_GUIDE, 'So is one in which some keys fail while others succeed'],
  missedEntries: [CONSUMERS, 'the time before them keeps counting until a call succeeds'],
  rejectionLimit: [CONSUMERS_GUIDE, 'After ten rejected entries in a row'],

  // ---- the pino transport
  pinoFullBuffer: [SINKS, 'The buffer or the disk is full | The oldest lines are dropped'],
  pinoDamage: [SINKS, 'They are skipped, with the later lines that cannot be found without them'],
  pinoUnreadableEnd: [SINKS, 'Lines that give EIO stay until a later line in their buffer can be read'],
  pinoMaxAge: [SINKS, 'Lines that have waited for longer are skipped without a request.'],
  pinoUnsteadySink: [
    SINKS,
    'So does a sink that starts to refuse everything while a refused backlog is being skipped.',
  ],
  pinoShortExit: [SINKS, 'needs time for six requests within one process'],
  pinoStalledFlush: [SINKS, 'If the buffer cannot be written (see below), it calls back without an error'],
} as const satisfies Record<string, readonly [file: string, sentence: string]>

export type ExceptionName = keyof typeof EXCEPTIONS

/** Returns `condition`. It ties a case that an oracle tolerates to the sentence that allows it. */
export function allows(_exception: ExceptionName, condition: boolean): boolean {
  return condition
}
