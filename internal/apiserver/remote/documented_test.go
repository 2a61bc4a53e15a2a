package remote

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "channel-answer", claimtest.Bytes(MaxAnswer), maxAnswerRows, maxAnswerMembers)
}

func TestAnswersOfNodesHaveLimitedFieldsAndBytes(t *testing.T) {
	const limit = 16 << 20
	others := answeringNodes{documents: map[string]string{
		"1 fields": "{" + strings.Repeat(`"":0,`, maxAnswerMembers) + `"":0}`,
		"2 bytes":  strings.Repeat(" ", limit) + "{}",
	}}
	rm := others.client(t.Context())
	nodes, _ := rm.OtherNodes()
	answers := Ask[struct{}](t.Context(), rm, nodes, url.URL{Path: "/"}, time.Minute, limit)
	for i, want := range []string{errTooManyRows.Error(), "incomplete"} {
		if a := answers[i]; a.Err == nil || !strings.Contains(a.Err.Error(), want) {
			t.Errorf("%s: %v, want %q", a.ID, a.Err, want)
		}
	}
}
