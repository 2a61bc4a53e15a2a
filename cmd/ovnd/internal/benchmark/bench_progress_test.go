//go:build linux

package benchmark

import (
	"bufio"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/creack/pty"
)

// The progress line fits the terminal: the rest of a longer line would never be
// cleared. The latest measurement stays visible.
func TestBenchProgressFits(t *testing.T) {
	for _, wide := range []uint16{20, 80, 200} {
		control, terminal, err := pty.Open()
		if err != nil {
			t.Fatal(err)
		}
		if err := pty.Setsize(terminal, &pty.Winsize{Rows: 24, Cols: wide}); err != nil {
			t.Fatal(err)
		}
		p := newBenchProgress(terminal, false)
		p.begun = time.Now().Add(-time.Hour)
		p.begin(100, 160, "loss-search", "ovnd-chacha20-poly1305", 3)
		p.interval(0, time.Second/5, 1e9, 16_000)
		p.clear()
		terminal.WriteString("\n")
		said, err := bufio.NewReader(control).ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(said, overwrite)
		if len(lines) != 4 {
			t.Fatalf("%d times drawn: %q", len(lines)-1, said)
		}
		for _, line := range lines[1:3] {
			if n := utf8.RuneCountInString(line); n >= int(wide) {
				t.Errorf("%d characters on a terminal of %d: %q", n, wide, line)
			}
		}
		if wide >= 80 && !strings.Contains(lines[2], "40.00 Gbits/sec  80.00 kpps") {
			t.Errorf("what was measured is not in %q", lines[2])
		}
		control.Close()
		terminal.Close()
	}
}

func TestProgressOnSlowLine(t *testing.T) {
	var out strings.Builder
	newBenchProgress(&out, true).interval(0, time.Second, 1_425_000, 12)
	if want := "1.36 MBytes  11.40 Mbits/sec  12.00 pps"; !strings.Contains(out.String(), want) {
		t.Errorf("%q lacks %q", &out, want)
	}
}
