// Checks with Porcupine that the history of one tag is linearizable.
//
// Reads a JSON array of operations from the file that the argument names. Prints Ok, Illegal or,
// after a timeout, Unknown.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const checkTimeout = 2 * time.Minute

type operation struct {
	IsWrite bool  `json:"is_write"`
	Value   int   `json:"value"`
	Start   int64 `json:"start"`
	// End is null for a write whose outcome is unknown, which may take effect at any later time.
	End *int64 `json:"end"`
}

// A tag is a register. Its value is 0 until the first write.
var register = porcupine.Model{
	Init: func() any { return 0 },
	Step: func(state, input, _ any) (bool, any) {
		op := input.(operation)
		return op.IsWrite || op.Value == state, op.Value
	},
}

func main() {
	var operations []operation
	data, err := os.ReadFile(os.Args[1])
	if err == nil {
		err = json.Unmarshal(data, &operations)
	}
	if err != nil {
		log.Fatal("failed to read the history: ", err)
	}
	wasRead := map[int]bool{}
	for _, op := range operations {
		wasRead[op.Value] = wasRead[op.Value] || !op.IsWrite
	}
	var history []porcupine.Operation
	for _, op := range operations {
		end := int64(math.MaxInt64)
		if op.End != nil {
			end = *op.End
		} else if !wasRead[op.Value] {
			// An open write that nobody read can be ordered last, so it cannot change the result.
			// Each one would double the search.
			continue
		}
		history = append(history, porcupine.Operation{Input: op, Call: op.Start, Return: end})
	}
	fmt.Println(porcupine.CheckOperationsTimeout(register, history, checkTimeout))
}
