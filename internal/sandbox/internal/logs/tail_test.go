package logs

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// The tail is the end of the whole log, across files and with lines of any length.
func TestTail(t *testing.T) {
	cfg, w := beginLog(t, Config{MaxSize: 1 << 20, MaxFiles: 10})
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 400 {
		w.write(fmt.Appendln(nil, i, strings.Repeat("\x01", random.IntN(maxLogLine-10)>>random.IntN(10))), []Stream{Stdout, Stderr}[random.IntN(2)])
	}
	for _, o := range []Options{{Stdout: true, Stderr: true, Tail: -1}, {Stderr: true, Tail: -1}} {
		all := slices.Collect(strings.Lines(readTestLog(t, cfg, o)))
		for _, o.Tail = range []int{0, 1, 7, 150, len(all), 1000} {
			if got := readTestLog(t, cfg, o); got != strings.Join(all[max(0, len(all)-o.Tail):], "") {
				t.Errorf("%+v: %d lines, from %.10q", o, strings.Count(got, "\n"), got)
			}
		}
	}
	// Each entry that is parsed allocates.
	if n := testing.AllocsPerRun(1, func() { readTestLog(t, cfg, Options{Stdout: true, Stderr: true, Tail: 1}) }); n > 400 {
		t.Errorf("the last line takes %.0f allocations", n)
	}
}
