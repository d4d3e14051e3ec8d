// Command checker decides with Porcupine whether a history of a key-value store is linearizable.
//
//	checker HISTORY.jsonl VIEW.html
//
// The first word of its output is Porcupine's verdict: Ok, Illegal, or Unknown if the search has taken too long. Unless
// the verdict is Ok, it writes Porcupine's view of the first key that has failed, and exits with 1.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

const timeoutPerKey = 2 * time.Minute

// An attempt is one request to one worker, and one line of the history.
type attempt struct {
	Verb    string `json:"verb"` // GET or PUT
	Key     string `json:"key"`
	Value   string `json:"value"`   // what was written or read; empty if the key had no value
	Outcome string `json:"outcome"` // ok, refused or unknown
	Worker  string `json:"worker"`
	StartNs int64  `json:"start_ns"`
	EndNs   int64  `json:"end_ns"`
}

// Each key is a register. An attempt has its result, so it is the input, and the output is unused.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		it := input.(attempt)
		if it.Verb == "PUT" {
			return true, it.Value
		}
		return it.Value == state, state
	},
	DescribeOperation: func(input, _ any) string {
		it := input.(attempt)
		return fmt.Sprintf("%s %s %q at %s: %s", it.Verb, it.Key, it.Value, it.Worker, it.Outcome)
	},
}

func readHistory(path string) (map[string][]attempt, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	byKey := map[string][]attempt{}
	for decoder := json.NewDecoder(file); decoder.More(); {
		var it attempt
		if err := decoder.Decode(&it); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		byKey[it.Key] = append(byKey[it.Key], it)
	}
	return byKey, nil
}

// operations returns the attempts of one key that a linearization has to contain.
func operations(attempts []attempt) []porcupine.Operation {
	wasRead := map[string]bool{}
	var historyEndNs int64
	for _, it := range attempts {
		if it.Verb == "GET" && it.Outcome == "ok" {
			wasRead[it.Value] = true
		}
		if it.EndNs > historyEndNs {
			historyEndNs = it.EndNs
		}
	}

	var result []porcupine.Operation
	for _, it := range attempts {
		// A refused write must have no effect. It is left out, so a read of its value is a violation.
		//
		// A write without a response can take effect at any later time. If nobody has read its value, it fits at the
		// end of every linearization, and would only double the search.
		switch {
		case it.Outcome == "ok":
			result = append(result, porcupine.Operation{Input: it, Call: it.StartNs, Return: it.EndNs})
		case it.Outcome == "unknown" && it.Verb == "PUT" && wasRead[it.Value]:
			result = append(result, porcupine.Operation{Input: it, Call: it.StartNs, Return: historyEndNs})
		}
	}
	assignRows(result)
	return result
}

// assignRows gives overlapping operations different client ids, because the view has one row for each id.
func assignRows(history []porcupine.Operation) {
	sort.Slice(history, func(a, b int) bool { return history[a].Call < history[b].Call })

	rowEndsNs := map[int]int64{}
	for index := range history {
		operation := &history[index]
		for rowEndsNs[operation.ClientId] > operation.Call {
			operation.ClientId++
		}
		rowEndsNs[operation.ClientId] = operation.Return
	}
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: checker HISTORY.jsonl VIEW.html")
	}
	byKey, err := readHistory(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	count := 0
	for key, attempts := range byKey {
		history := operations(attempts)
		count += len(history)

		verdict, info := porcupine.CheckOperationsVerbose(register, history, timeoutPerKey)
		if verdict != porcupine.Ok {
			fmt.Printf("%s for the key %s\n", verdict, key)
			if err := porcupine.VisualizePath(register, info, os.Args[2]); err != nil {
				log.Fatal(err)
			}
			os.Exit(1)
		}
	}
	fmt.Printf("%s for %d operations on %d keys\n", porcupine.Ok, count, len(byKey))
}
