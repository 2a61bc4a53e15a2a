package budget

import (
	"testing"
	"time"
)

func TestGateReservesForAnswers(t *testing.T) {
	inBudget(t, func(func(bool) *testQueue) {
		const client, server = true, false
		gates := make([]Gate, 3000)
		passed := 0
		for i := range gates {
			if gates[i].Admits(client, 100) {
				passed++
			}
		}
		if mebibytes := passed * answerSize >> 20; mebibytes != 189 {
			t.Errorf("the answers to the requests that pass need %d MiB", mebibytes)
		}
		first, waiting := &gates[0], &gates[len(gates)-1]
		if !first.Admits(client, 100) || !new(Gate).Admits(client, firstUpdate) {
			t.Error("the rest of a request, or an upload, has to wait")
		}
		if !first.Admits(server, 1) || !waiting.Admits(client, 100) || first.Admits(client, 100) {
			t.Error("an answer does not make room for exactly one request")
		}
		if time.Sleep(2 * idleTime); expected.Load() != 0 {
			t.Errorf("requests without an answer keep %d bytes", expected.Load())
		}
	})
}
