package cluster

import (
	"bytes"
	"fmt"
	"os"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// testLog copies a child's log to the test's log, and fails the test if there is a
// race.
type testLog struct {
	t      *testing.T
	prefix string
	report []byte // the incomplete report of the race detector
	inside bool
}

// raceBorder begins and ends each report of the race detector.
var raceBorder = []byte("==================\n")

func (l *testLog) Write(p []byte) (int, error) {
	l.report = append(l.report, p...)
	for {
		part, rest, found := bytes.Cut(l.report, raceBorder)
		if !found {
			break
		}
		if l.inside && !lab.IsKnownRace(part) {
			l.t.Errorf("%s: %s", l.prefix, part)
		}
		l.report, l.inside = rest, !l.inside
	}
	if !l.inside {
		l.report = l.report[max(0, len(l.report)-len(raceBorder)):] // a border may arrive in two parts
	}
	if testing.Verbose() {
		// The capitals fail CI. An unknown race has them in its error above.
		fmt.Fprintf(os.Stderr, "%s: %s", l.prefix, bytes.ReplaceAll(p, []byte("DATA RACE"), []byte("data race")))
	}
	return len(p), nil
}
