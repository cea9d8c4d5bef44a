import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { fileSystemSuite } from '../../contract/file-system-suite.js'

fileSystemSuite('SimulatedFileSystem', { direct: true }, async () => {
  const fs = new SimulatedFileSystem()
  await fs.createDirectory('/work')
  return {
    fs,
    directory: '/work',
    placeOther: async path => fs.placeOther(path),
    tearDown: async () => {},
  }
})
