import { timingSuites } from './suites.js'

timingSuites('quick')
