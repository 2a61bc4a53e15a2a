package remote

import (
	"fmt"
	"io"
)

// Limits of another node's JSON. The size of the text says little about the memory of the result: "{}," becomes a whole struct.
const (
	maxAnswerRows    = 1 << 18 // elements of all arrays
	maxAnswerMembers = 1 << 21 // of all objects
)

var errTooManyRows = fmt.Errorf("its answer has more than %d rows or %d fields", maxAnswerRows, maxAnswerMembers)

// A rowLimiter passes JSON on, and fails once the JSON has too many rows.
type rowLimiter struct {
	from io.Reader

	open              []byte // the brackets that are not closed yet; the decoder limits their number
	inString, escaped bool
	rows, members     int
}

func (l *rowLimiter) Read(p []byte) (int, error) {
	n, err := l.from.Read(p)
	for _, c := range p[:n] {
		l.scan(c)
	}
	if l.rows > maxAnswerRows || l.members > maxAnswerMembers {
		return 0, errTooManyRows
	}
	return n, err
}

func (l *rowLimiter) scan(c byte) {
	switch {
	case l.escaped:
		l.escaped = false
	case l.inString:
		l.inString, l.escaped = c != '"', c == '\\'
	case c == '"':
		l.inString = true
	case c == '[':
		l.open = append(l.open, c)
		l.rows++
	case c == '{':
		l.open = append(l.open, c)
	case len(l.open) == 0:
	case c == ']', c == '}':
		l.open = l.open[:len(l.open)-1]
	case c == ':':
		l.members++
	case c == ',' && l.open[len(l.open)-1] == '[':
		l.rows++
	}
}
