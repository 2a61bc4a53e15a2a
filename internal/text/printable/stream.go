package printable

import (
	"bytes"
	"regexp"
	"sync"
	"unicode/utf8"
)

// maxSequence limits an escape sequence, in bytes. A longer one counts as text.
const maxSequence = 512

// The escape sequences of ECMA-48: CSI, strings such as OSC, and all others. incomplete matches their beginnings.
var (
	escapes = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`\x1b(\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\a\x1b\n]*(\a|\x1b\\)|[ -/]*[0-~])|[\a\x08]`)
	})
	incomplete = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`(\x1b(\[[0-?]*[ -/]*|[\]PX^_][^\a\x1b\n]*\x1b?|[ -/]*))$`)
	})
)

// A Stream turns the output of a program that expects a terminal into plain lines. The zero value is ready.
type Stream struct {
	held     []byte // the beginning of a character or an escape sequence
	midLine  bool
	returned bool // a carriage return has followed the line's text
}

// Next returns the next piece of output without colours and other escape sequences, filtered through [Lines]. Text that
// would overwrite its line starts a new line instead.
func (s *Stream) Next(piece []byte) (plain []byte) {
	piece = append(s.held, piece...)
	end := completePart(piece)
	piece, s.held = piece[:end], bytes.Clone(piece[end:])
	for _, r := range string(escapes().ReplaceAll(piece, nil)) {
		if r == '\r' {
			s.returned = s.midLine
			continue
		}
		if s.returned && r != '\n' {
			plain = append(plain, '\n')
		}
		s.returned, s.midLine = false, r != '\n'
		plain = utf8.AppendRune(plain, r)
	}
	return []byte(Lines(string(plain)))
}

// completePart returns the length of b without an unfinished character or escape sequence at its end.
func completePart(b []byte) int {
	tail := max(0, len(b)-maxSequence)
	if at := incomplete().FindIndex(b[tail:]); at != nil {
		return tail + at[0]
	}
	for i := max(0, len(b)-utf8.UTFMax+1); i < len(b); i++ {
		if !utf8.FullRune(b[i:]) {
			return i
		}
	}
	return len(b)
}
