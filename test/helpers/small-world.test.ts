import { SMALL, useTuning } from './tuning.js'

// The suites of consumers, and those that try properties on random logs and damages, once more: all sizes inside the log are some kilobytes.
import '../consumers/checkpoint.test.js'
import '../consumers/consumer.test.js'
import '../consumers/loss.test.js'
import '../consumers/retention.test.js'
import '../consumers/run.test.js'
import '../integrity/random.test.js'
import '../segments/recovery/large-commits.test.js'
import '../segments/scan.test.js'

useTuning(SMALL)
