import { describe } from 'vitest'
import { sampleSuite, samplesIn } from './sample-suite.js'

describe('the samples of the README, each run twice', () => {
  sampleSuite('build/readme', samplesIn('README.md'), 2)
})
