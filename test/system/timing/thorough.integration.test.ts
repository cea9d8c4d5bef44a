// WALRUS_SOAK=1 enlarges the samples. The soak tier runs the test files that name that variable.
import { timingSuites } from './suites.js'

timingSuites('long')
