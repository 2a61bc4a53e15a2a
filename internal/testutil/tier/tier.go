// Package tier lets a test say how often it is worth its time. The variable OVND_TIER chooses a tier, which
// includes all lower ones:
//
//	quick  go test ./...   the default: every test that calls no function of this package
//	ci     .ci/run         tests that take many seconds, and most tests of whole nodes
//	full   .ci/run full    backups, other engines, refused releases, and whole matrices of cases
//
// Beyond them, OVND_TIER=soak (make soak) adds what takes hours or needs an idle machine.
//
// A test or subtest names its tier in its first statement, and a lower tier reports it as skipped:
//
//	func TestBackup(t *testing.T) {
//		tier.Full(t)
package tier

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"testing"
)

// Env is the variable that chooses the tier.
const Env = "OVND_TIER"

// names are the values of Env, the lowest first.
var names = []string{"quick", "ci", "full", "soak"}

// CI skips the test in the quick tier.
func CI(tb testing.TB) {
	tb.Helper()
	need(tb, "ci")
}

// Full skips the test below the full tier.
func Full(tb testing.TB) {
	tb.Helper()
	need(tb, "full")
}

// Soak skips the test unless [Soaking].
func Soak(tb testing.TB) {
	tb.Helper()
	need(tb, "soak")
}

// Soaking reports whether tests run their long forms, which expect an idle machine and check durations too.
func Soaking() bool { return runs("soak") }

func need(tb testing.TB, name string) {
	tb.Helper()
	if !runs(name) {
		tb.Skipf("needs %s=%s", Env, name) // tools/testreport reads this message
	}
}

// runs reports whether the chosen tier includes the named one. It reads the variable at each call, because
// Go's cache of results knows only the variables that a running test has read.
func runs(name string) bool {
	chosen := slices.Index(names, cmp.Or(os.Getenv(Env), names[0]))
	if chosen < 0 {
		panic(fmt.Sprintf("%s is %q: use one of %q", Env, os.Getenv(Env), names))
	}
	return chosen >= slices.Index(names, name)
}
