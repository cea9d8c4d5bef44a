import type { WalShipper } from '../../../../src/extensions/ship/index.js'
import type { ReadModel, Wal, WalConsumer, WalFollower } from '../../../../src/index.js'
import { CONSUMER_CALLS, CONSUMER_TASKS, CONSUMER_WAITS, FOLLOWER_CONSUMERS, POSITIONS, STARTS } from './consumer.js'
import { READ_MODEL, READ_MODEL_CALLS, RUNNING_READ_MODEL } from './read-model.js'
import { FOLLOWER_ROWS, READER_CALLS, READS } from './reader.js'
import type { Calls, Covering } from './row.js'
import { SHIPPER, SHIPPER_CALLS } from './shipper.js'
import { APPENDS, TASKS, WRITER_CALLS } from './writer.js'

export const CALLS: Calls[] = [
  ...WRITER_CALLS,
  ...READER_CALLS,
  ...CONSUMER_CALLS,
  ...SHIPPER_CALLS,
  ...READ_MODEL_CALLS,
]

// A new public method does not compile here until it has a row.
void ({ ...APPENDS, ...TASKS, ...READS, ...STARTS, ...POSITIONS, ...CONSUMER_WAITS } satisfies Covering<Wal<string>>)
void ({ ...FOLLOWER_ROWS, ...FOLLOWER_CONSUMERS } satisfies Covering<WalFollower<string>>)
void ({ ...STARTS, ...POSITIONS, ...CONSUMER_WAITS, ...CONSUMER_TASKS } satisfies Covering<WalConsumer<string>>)
void (SHIPPER satisfies Covering<WalShipper>)
void ({ ...READ_MODEL, ...RUNNING_READ_MODEL } satisfies Covering<ReadModel>)
