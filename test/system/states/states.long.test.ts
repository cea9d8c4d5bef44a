import { describeTable } from './table.js'

describeTable('unit')
