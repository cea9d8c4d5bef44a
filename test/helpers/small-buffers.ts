import { SMALL } from './tuning.js'
import { useTuning } from './use-tuning.js'

useTuning(SMALL)
