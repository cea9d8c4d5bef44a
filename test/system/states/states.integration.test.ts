import { IS_SOAK } from '../../helpers/tier.js'
import { describeTable } from './table.js'

if (IS_SOAK) describeTable('unit', 'integration', 'soak')
else describeTable('integration')
