package cluster

import (
	"time"

	"github.com/moby/moby/v2/daemon/server/backend"
)

// logOverlap is how long before the last line a subscription resumes. A line of stderr may follow a slightly later
// line of stdout in the log, and the other way round.
const logOverlap = time.Second

// A logCursor is a position in a task's log. Lines have no numbers, so it goes by their times, which are those of the
// task's node. They ascend within stdout and within stderr, unless that node's clock is set back.
type logCursor struct {
	floor   time.Time // earlier lines are not wanted
	last    time.Time // of the last new line; zero: none yet
	streams [2]streamCursor
	resumed bool // the next line is the first of a subscription, and has to be an old one
}

// A streamCursor is the position in stdout or stderr.
type streamCursor struct {
	last  time.Time // of the last new line
	count int       // of the lines with that time: Docker gives it to all parts of a long line

	// These fields describe the current subscription.
	repeats         int       // lines with the time last that are still to come; 0: all further lines are new
	first, previous time.Time // of its lines; zero: none yet
}

func (c *logCursor) stream(m *backend.LogMessage) *streamCursor {
	if m.Source == "stderr" {
		return &c.streams[1]
	}
	return &c.streams[0]
}

// resume prepares for a new subscription, and returns the time from which that has to send lines.
func (c *logCursor) resume() (since time.Time) {
	since, c.resumed = c.floor, !c.last.IsZero()
	if from := c.last.Add(-logOverlap); c.resumed && from.After(since) {
		since = from
	}
	for i, s := range c.streams {
		c.streams[i] = streamCursor{last: s.last, count: s.count}
		if !s.last.Before(since) {
			c.streams[i].repeats = s.count
		}
	}
	return since
}

// goesBack reports whether a line may be one that the current subscription has sent before.
func (c *logCursor) goesBack(m *backend.LogMessage) bool {
	s := c.stream(m)
	return m.Timestamp.Before(s.previous) || m.Timestamp.Equal(s.first)
}

// advance takes the next line of the current subscription. afterGap means that the log no longer has the last new line.
func (c *logCursor) advance(m *backend.LogMessage) (isNew, afterGap bool) {
	s, at, wantsOld := c.stream(m), m.Timestamp, c.resumed
	s.previous, c.resumed = at, false
	if s.first.IsZero() {
		s.first = at
	}
	if s.repeats > 0 && !at.After(s.last) {
		if at.Equal(s.last) {
			s.repeats--
		}
		return false, false
	}
	if !at.Equal(s.last) {
		s.last, s.count = at, 0
	}
	s.count++
	s.repeats, c.last = 0, at
	return true, wantsOld
}

// A logTail finds the time at which the last lines of a log begin. It gets them, and the line before them.
type logTail struct {
	wanted, got    int64     // numbers of lines
	before, oldest time.Time // of the first line, and of the oldest other one
}

func (t *logTail) add(at time.Time) {
	if t.got++; t.got == 1 {
		t.before = at
	} else if t.got == 2 || at.Before(t.oldest) {
		t.oldest = at
	}
}

// floor returns the time of the first wanted line, or zero if the whole log is wanted.
func (t *logTail) floor() time.Time {
	switch {
	case t.got <= t.wanted:
		return time.Time{}
	case t.wanted == 0:
		return t.before.Add(time.Nanosecond)
	}
	return t.oldest
}
