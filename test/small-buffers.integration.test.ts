import { SMALL } from './helpers/tuning.js'
import { useTuning } from './helpers/use-tuning.js'

// Runs the consumer tests and the property tests again with tiny internal buffers.
import './consumers/checkpoint.integration.test.js'
import './consumers/consumer.test.js'
import './consumers/giving-up.test.js'
import './consumers/loss.test.js'
import './consumers/retention.test.js'
import './consumers/whole-calls.test.js'
import './integrity/random.integration.test.js'
import './segments/recovery/large-commits.integration.test.js'
import './segments/reading/scan.integration.test.js'

useTuning(SMALL)
