package api

import (
	"errors"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

func TestAnswersOfNodesAreLimitedAndPrintable(t *testing.T) {
	rows := func(row string, n int) string { return `{"Flows":[` + strings.Repeat(row+",", n-1) + row + "]}" }
	others := answeringNodes{documents: map[string]string{
		"1 objects": rows("{}", maxAnswerRows+1),
		"2 nulls":   rows("null", maxAnswerRows+1),
		"3 text":    `{"Warnings":["\u001b[2J\n\"` + strings.Repeat("[,", maxAnswerRows) + `"]}`,
	}}
	rm := &forwarder{streams: t.Context(), swarm: others, nodes: others}
	nodes, _ := rm.otherNodes()
	answers := askNodes[types.FlowReport](t.Context(), rm, nodes, url.URL{Path: flowsPath}, time.Minute, maxNodeAnswer)
	for _, a := range answers[:2] {
		if !errors.Is(a.err, errTooManyRows) {
			t.Errorf("%s: %v", a.id, a.err)
		}
	}
	if a := answers[2]; a.err != nil || !strings.HasPrefix(a.value.Warnings[0], `?[2J "[,`) {
		t.Errorf("%s: %v, or a control character", a.id, a.err)
	}
}
