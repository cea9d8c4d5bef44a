import { timingSuites } from './suites.js'

timingSuites('long')
