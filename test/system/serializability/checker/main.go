// Checks a history of commands for strict serializability, with Porcupine.
//
// Usage: check-history < HISTORY.ndjson
//
// Each key holds a list, which is represented by a rolling hash of its elements. Commands stay within one group of keys.
// A whole command is one operation on its group, so a linearizable group is strictly serializable.
package main

import (
	"encoding/json"
	"log"
	"math"
	"os"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

const keysPerGroup = 5

// See Operation in ../history.ts.
type operation struct {
	Group, CalledAt, ReturnedAt int64
	Reads                       []struct{ Key, Hash uint32 }
	Writes                      []write
	IsUnknown, IsFinal          bool
}

type write struct {
	Key, Value uint32
	Deletes    bool
}

type state struct {
	hashes [keysPerGroup]uint32
	isOver bool
}

func step(before, input, _ any) (bool, any) {
	next, op := before.(state), input.(operation)

	// A command with an unknown outcome never returns. Placing it after the final read means that it had no effect.
	if next.isOver {
		return op.IsUnknown, next
	}

	for _, read := range op.Reads {
		if next.hashes[read.Key] != read.Hash {
			return false, next
		}
	}
	for _, write := range op.Writes {
		if write.Deletes {
			next.hashes[write.Key] = 0
		} else {
			next.hashes[write.Key] = next.hashes[write.Key]*1000003 + write.Value
		}
	}
	next.isOver = op.IsFinal
	return true, next
}

func main() {
	groups := map[int64][]porcupine.Operation{}
	for decoder := json.NewDecoder(os.Stdin); decoder.More(); {
		var op operation
		if err := decoder.Decode(&op); err != nil {
			log.Fatal(err)
		}
		if op.IsUnknown {
			op.ReturnedAt = math.MaxInt64
		}
		groups[op.Group] = append(groups[op.Group], porcupine.Operation{Input: op, Call: op.CalledAt, Return: op.ReturnedAt})
	}

	model := porcupine.Model{Init: func() any { return state{} }, Step: step}
	verdicts := map[porcupine.CheckResult][]int{porcupine.Ok: {}, porcupine.Illegal: {}, porcupine.Unknown: {}}
	for group, operations := range groups {
		verdict := porcupine.CheckOperationsTimeout(model, operations, 30*time.Second)
		verdicts[verdict] = append(verdicts[verdict], int(group))
		sort.Ints(verdicts[verdict])
	}

	report := map[string]any{
		"legalCount": len(verdicts[porcupine.Ok]),
		"illegal":    verdicts[porcupine.Illegal],
		"undecided":  verdicts[porcupine.Unknown],
	}
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		log.Fatal(err)
	}
}
