package top

import (
	"context"
	"os"
	"os/signal"
	"strings"

	"github.com/moby/term"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	enter = "\x1b[?1049h\x1b[?25l" // the alternate screen, without a cursor
	leave = "\x1b[?25h\x1b[?1049l"
)

// Live shows a table that fills the terminal until the user quits or ctx ends, and then
// restores the terminal. in and out are the terminal's input and output.
func Live(ctx context.Context, cfg Config, in, out *os.File) (err error) {
	first, err := cfg.Read(ctx)
	if err != nil {
		return err // before the screen changes
	}
	state, err := term.SetRawTerminal(in.Fd())
	if err != nil {
		return err
	}
	defer func() {
		_, _ = out.WriteString(leave)
		_ = term.RestoreTerminal(in.Fd(), state)
	}()
	resized := make(chan os.Signal, 1)
	notifyResize(resized)
	defer signal.Stop(resized)
	s := &live{cfg: cfg, out: out, after: &first, view: view{Filter: cfg.Filter, order: cfg.Sort, only: numSections}}
	if _, err := out.WriteString(enter); err != nil {
		return err
	}
	return s.run(ctx, readKeys(in), resized)
}

// live is the state of the live table.
type live struct {
	cfg           Config
	out           *os.File
	view          view
	before, after *types.Counters
	problem       string
}

// A reading is the node's answer to one request.
type reading struct {
	types.Counters
	err error
}

func (s *live) run(ctx context.Context, keys <-chan string, resized <-chan os.Signal) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	readings := make(chan reading)
	go func() {
		for {
			if !backoff.Sleep(ctx, s.cfg.Interval) {
				return
			}
			c, err := s.cfg.Read(ctx)
			select {
			case readings <- reading{c, err}:
			case <-ctx.Done():
				return
			}
		}
	}()
	for {
		if err := s.draw(); err != nil {
			return err
		}
		select {
		case r := <-readings:
			s.take(r)
		case key, ok := <-keys:
			if !ok || !s.view.press(key) {
				return nil
			}
		case <-resized:
		case <-ctx.Done():
			return nil
		}
	}
}

// take shows a reading. If the node does not answer, it shows the last one and waits
// for the node.
func (s *live) take(r reading) {
	switch {
	case r.err != nil:
		s.problem = "the node does not answer"
	case !s.view.paused:
		s.before, s.after, s.problem = s.after, &r.Counters, ""
	}
}

func (s *live) draw() error {
	width, height := 80, 24
	if size, err := term.GetWinsize(s.out.Fd()); err == nil && size.Width > 0 && size.Height > 0 {
		width, height = int(size.Width), int(size.Height)
	}
	lines := s.view.render(s.before, s.after, s.problem, width, height)
	// Each line erases the rest of its own row, and the last one the rest of the
	// screen. This avoids flicker.
	_, err := s.out.WriteString("\x1b[H" + strings.Join(lines, "\x1b[K\r\n") + "\x1b[K\x1b[J")
	return err
}

// readKeys returns the keys that the terminal sends. Its goroutine ends only with the
// process, because a read from a terminal cannot be interrupted.
func readKeys(in *os.File) <-chan string {
	keys := make(chan string)
	go func() {
		defer close(keys)
		buf := make([]byte, 64)
		for {
			n, err := in.Read(buf)
			if err != nil {
				return
			}
			for rest := string(buf[:n]); rest != ""; {
				var key string
				key, rest = cutKey(rest)
				keys <- key
			}
		}
	}()
	return keys
}

// cutKey returns the first key of s: a character, or the escape sequence of an arrow.
func cutKey(s string) (key, rest string) {
	if strings.HasPrefix(s, "\x1b[") || strings.HasPrefix(s, "\x1bO") {
		for i := 2; i < len(s); i++ {
			if s[i] >= '@' && s[i] <= '~' {
				return "\x1b[" + s[2:i+1], s[i+1:]
			}
		}
		return s, ""
	}
	for i := range s {
		if i > 0 {
			return s[:i], s[i:]
		}
	}
	return s, ""
}
