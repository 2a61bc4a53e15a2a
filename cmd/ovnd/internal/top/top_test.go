//go:build linux

package top

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// example returns a node's counters after some seconds. In each second a task has
// received 1,000 bytes and sent 2,000.
func example(seconds uint64) types.Counters {
	began := time.Unix(1_000_000, 0)
	t := types.Traffic{RxBytes: 1000 * seconds, TxBytes: 2000 * seconds, RxPackets: seconds, TxPackets: seconds}
	c := types.Counters{
		Time: began.Add(time.Duration(seconds) * time.Second), StartedAt: began, Hostname: "n1",
		Networks: []types.NetworkCounters{{ID: "1", Name: "my_net", Traffic: t, Wire: t}, {ID: "2", Name: "other"}},
		Services: []types.ServiceCounters{{ID: "s", Name: "web", Network: "my_net", Traffic: t, Connections: 3, RoundTrip: 0.0012}},
		Peers:    []types.PeerCounters{{IP: netip.MustParseAddr("192.0.2.2"), Hostname: "n2", Networks: []string{"my_net"}, Traffic: t}},
		Drops:    map[string]uint64{"no_route": 5 * seconds},
	}
	for i := range 30 {
		c.Tasks = append(c.Tasks, types.TaskCounters{
			ID: fmt.Sprint(i), TaskID: "x", Service: "web", Name: fmt.Sprintf("web.%d.x", i+1), Traffic: t,
			Networks: []types.TaskNetCounters{{ID: "1", Name: "my_net", Traffic: t}},
		})
	}
	return c
}

// The output is never larger than the terminal, and always contains names and rates.
func TestWidths(t *testing.T) {
	before, after := example(1), example(3)
	for _, size := range [][2]int{{200, 60}, {80, 24}, {45, 18}, {20, 8}, {1, 1}} {
		width, height := size[0], size[1]
		v := view{order: "traffic", only: numSections}
		lines := v.render(&before, &after, "", width, height)
		text := strings.NewReplacer(reverse, "", bold, "", plain, "").Replace(strings.Join(lines, "\n"))
		if len(lines) > max(height, 2) {
			t.Errorf("%v: %d lines", size, len(lines))
		}
		for l := range strings.SplitSeq(text, "\n") {
			if n := utf8.RuneCountInString(l); width > 10 && n > width {
				t.Errorf("%v: %d columns: %s", size, n, l)
			}
		}
		if width >= 45 && (!strings.Contains(text, "1kB") || !strings.Contains(text, "web.1") || !strings.Contains(text, "no_route")) {
			t.Errorf("%v:\n%s", size, text)
		}
	}
}

func TestRatesAfterRestart(t *testing.T) {
	before, after := example(100), example(3)
	after.StartedAt = after.StartedAt.Add(time.Hour)
	for _, r := range rows(&before, &after) {
		if r.in != 0 || r.dropped != 0 {
			t.Errorf("a rate over the node's restart: %+v", r)
		}
	}
}

func TestLines(t *testing.T) {
	seconds := uint64(0)
	out := &strings.Builder{}
	cfg := Config{Sort: "name", Filter: Filter{Service: "web", Network: "my_net"}, Out: out, Read: func(context.Context) (types.Counters, error) {
		seconds++
		return example(seconds), nil
	}}
	if err := Lines(t.Context(), cfg, true); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"service  web ", "task     web.30 ", "1kB", "1.2ms"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
	if strings.Contains(out.String(), "other") || strings.Contains(out.String(), "\x1b") {
		t.Errorf("more than was asked for:\n%s", out)
	}
}

// The program reacts to keys and to a new size of the terminal, and restores the
// terminal at its end.
func TestLive(t *testing.T) {
	screen, tty, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	defer tty.Close()
	if err := pty.Setsize(screen, &pty.Winsize{Cols: 100, Rows: 30}); err != nil {
		t.Fatal(err)
	}
	before, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	shown := &output{}
	go func() { _, _ = io.Copy(shown, screen) }()
	var mu sync.Mutex
	seconds := uint64(0)
	cfg := Config{Interval: 20 * time.Millisecond, Sort: "traffic", Read: func(context.Context) (types.Counters, error) {
		mu.Lock()
		defer mu.Unlock()
		if seconds++; seconds == 4 {
			return types.Counters{}, errors.New("it starts again")
		}
		return example(seconds), nil
	}}
	done := make(chan error, 1)
	go func() { done <- Live(t.Context(), cfg, tty, tty) }()
	shown.wait(t, "web.1 ")
	shown.wait(t, "the node does not answer")
	if err := pty.Setsize(screen, &pty.Winsize{Cols: 40, Rows: 12}); err != nil {
		t.Fatal(err)
	}
	press(t, screen, "/no_r\r")
	shown.wait(t, "filter no_r")
	press(t, screen, "\x1b")
	press(t, screen, "\t\t\t\t")
	shown.wait(t, "TASKS (")
	press(t, screen, "\x03")
	if err := <-done; err != nil {
		t.Error(err)
	}
	shown.wait(t, leave)
	after, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
	if err != nil || *after != *before {
		t.Errorf("the terminal's settings were %+v and are %+v, %v", before, after, err)
	}
}

func press(t *testing.T, screen *os.File, keys string) {
	t.Helper()
	if _, err := screen.WriteString(keys); err != nil {
		t.Fatal(err)
	}
}

// output contains the data that was sent to a terminal and not yet read by a wait.
type output struct {
	mu   sync.Mutex
	text string
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text += string(p)
	return len(p), nil
}

func (o *output) wait(t *testing.T, text string) {
	t.Helper()
	eventually.True(t, fmt.Sprintf("the screen shows %q", text), func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		_, rest, found := strings.Cut(o.text, text)
		if found {
			o.text = rest
		}
		return found
	})
}
