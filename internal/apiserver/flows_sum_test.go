package apiserver

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

func TestEachConnectionCountsOnce(t *testing.T) {
	flow := func(from, origin string, n uint64) types.Flow {
		return types.Flow{From: from, To: "db", Port: 5432, Proto: "tcp", Verdict: "ok", Connections: n, Origin: origin}
	}
	server := remote.Answer[types.FlowReport]{ID: "s", Value: &types.FlowReport{Cursor: "s:5", Flows: []types.Flow{
		flow("api", "", 1), flow("api", "c", 10), flow("api", "removed", 100), flow("10.0.1.9", unknownOrigin, 2),
	}}}
	client := remote.Answer[types.FlowReport]{ID: "c", Hostname: "n2", Value: &types.FlowReport{Cursor: "c:7", Flows: []types.Flow{flow("api", "", 12)}}}
	down := remote.Answer[types.FlowReport]{ID: "c", Hostname: "n2", Err: errors.New("it is down")}
	back := remote.Answer[types.FlowReport]{ID: "c", Hostname: "n2", Value: &types.FlowReport{Cursor: "c:9"}}
	for _, tc := range []struct {
		other        remote.Answer[types.FlowReport]
		cursor, want string
	}{
		{client, "", "api 113; s:5,c:7"},
		{down, "", fmt.Sprint("api 111; 10.0.1.9 2; s:5,c:", int64(fromNow), " node n2 did not answer")},
		{back, "", "api 111; s:5,c:9"}, // its log is shorter
		{back, cursorEntry("c", fromNow), "api 111; s:5,c:9"},
	} {
		sum := flowSum{swarm: true}
		sum.addNode(server, tc.cursor)
		sum.addNode(tc.other, tc.cursor)
		r, got := sum.report(), ""
		for _, f := range r.Flows {
			got += fmt.Sprint(f.From, " ", f.Connections, "; ")
		}
		if got += r.Cursor + " " + strings.Join(r.Warnings, ""); !strings.HasPrefix(got, tc.want) {
			t.Errorf("got %q, want %q", got, tc.want)
		}
	}
}

func TestCopyUnderAnotherNameIsNoNewClient(t *testing.T) {
	sum := flowSum{swarm: true}
	for id, flows := range map[string][]types.Flow{
		"c": {{From: "node:c", FromKind: types.FlowNode, To: "db"}},
		"s": {
			{From: "container:c-proxy", FromKind: types.FlowContainer, To: "db", Origin: "c"},
			{From: "api", FromKind: types.FlowService, To: "db", Origin: "c"},
		},
	} {
		sum.addNode(remote.Answer[types.FlowReport]{ID: id, Value: &types.FlowReport{Flows: flows}}, "")
	}
	if got := sum.report().Flows; len(got) != 2 || got[0].From != "api" || got[1].From != "node:c" {
		t.Errorf("%+v", got)
	}
}

func TestFlowsStayText(t *testing.T) {
	const evil = "a\x1b[2J\u202e\n b"
	var sum flowSum
	sum.addNode(remote.Answer[types.FlowReport]{Hostname: evil, Value: &types.FlowReport{
		Warnings: []string{evil}, Flows: []types.Flow{{From: evil, To: evil, Proto: evil, Verdict: evil, Sources: []string{evil}}},
	}}, "")
	if text := fmt.Sprint(sum.report()); strings.ContainsAny(text, "\x1b\u202e\n") {
		t.Errorf("%q", text)
	}
}
