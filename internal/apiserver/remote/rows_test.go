package remote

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
	rm := others.client(t.Context())
	nodes, _ := rm.OtherNodes()
	answers := Ask[types.FlowReport](t.Context(), rm, nodes, url.URL{Path: "/"}, time.Minute, MaxAnswer)
	for _, a := range answers[:2] {
		if !errors.Is(a.Err, errTooManyRows) {
			t.Errorf("%s: %v", a.ID, a.Err)
		}
	}
	if a := answers[2]; a.Err != nil || !strings.HasPrefix(a.Value.Warnings[0], `?[2J "[,`) {
		t.Errorf("%s: %v, or a control character", a.ID, a.Err)
	}
}
