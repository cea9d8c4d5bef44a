// The product has one FeedScheduler per process, and it outlives a simulated one. A crash or the end of a run cancels the
// turn that it waits for, after which it would never run again. So its calls go to a scheduler that can be replaced.
import { FeedScheduler } from '../../../../src/engine/reading/feed-scheduler.js'
import { ReaderScheduler } from '../../../../src/engine/reading/reader-scheduler.js'

const { schedule } = FeedScheduler.prototype

export function replaceFeedScheduler(): void {
  FeedScheduler.prototype.schedule = schedule.bind(new FeedScheduler(new ReaderScheduler()))
}
