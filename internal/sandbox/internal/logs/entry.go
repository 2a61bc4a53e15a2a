package logs

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"encoding/json/jsontext"
	"slices"
	"time"
	"unicode/utf8"
)

// An entry is a line of a log file, in Docker's json-file format:
//
//	{"log":"hello\n","stream":"stdout","time":"2026-01-02T03:04:05.6Z"}
const (
	entryStart   = `{"log":`
	beforeStdout = `,"stream":"stdout","time":"`
	beforeStderr = `,"stream":"stderr","time":"`
	entryEnd     = "\"}\n"
)

// appendEntry appends the entry for a line of output.
func appendEntry(dst []byte, l Line) []byte {
	dst = appendQuoted(append(dst, entryStart...), l.Data)
	if l.Stream == Stderr {
		dst = append(dst, beforeStderr...)
	} else {
		dst = append(dst, beforeStdout...)
	}
	return append(l.Time.UTC().AppendFormat(dst, time.RFC3339Nano), entryEnd...)
}

// quotedBytes has the JSON form of each byte that is not part of a multi-byte character: up to six bytes in little-endian
// order, and their number in the top byte.
var quotedBytes = func() (table [256]uint64) {
	for b := range table {
		quoted, _ := jsontext.AppendQuote(nil, []byte{byte(b)}) // invalid UTF-8 becomes U+FFFD
		var word [8]byte
		word[7] = byte(copy(word[:], quoted[1:len(quoted)-1]))
		table[b] = binary.LittleEndian.Uint64(word[:])
	}
	return table
}()

// appendQuoted has the result of [jsontext.AppendQuote]. It is several times as fast for binary output, such as an
// archive on stdout, because it has no branch for the kind of a single byte.
func appendQuoted(dst, src []byte) []byte {
	dst = append(slices.Grow(dst, 6*len(src)+8), '"')
	n := len(dst)
	dst = dst[:cap(dst)]
	for i := 0; i < len(src); i++ {
		if i+1 < len(src) && binary.LittleEndian.Uint16(src[i:])&0xc0c0 == 0x80c0 { // a leading and a continuation byte
			if _, size := utf8.DecodeRune(src[i:]); size > 1 {
				n += copy(dst[n:], src[i:i+size])
				i += size - 1
				continue
			}
		}
		word := quotedBytes[src[i]]
		binary.LittleEndian.PutUint64(dst[n:n+8], word)
		n += int(word >> 56)
	}
	return append(dst[:n], '"')
}

// parseEntry parses an entry, and may use the capacity of buf for the line's data. ok is false for an incomplete entry,
// which a killed writer leaves.
func parseEntry(buf, entry []byte) (l Line, ok bool) {
	l, quoted, ok := splitEntry(entry)
	if ok {
		var err error
		if l.Data, err = jsontext.AppendUnquote(buf[:0], quoted); err == nil {
			return l, true
		}
	}
	return unmarshalEntry(entry)
}

// splitEntry returns the time, the stream and the quoted data of an entry that has the layout of appendEntry.
func splitEntry(entry []byte) (l Line, quoted []byte, ok bool) {
	rest, hasStart := bytes.CutPrefix(entry, []byte(entryStart))
	rest, hasEnd := bytes.CutSuffix(rest, []byte(entryEnd))
	timeAt := bytes.LastIndexByte(rest, '"') + 1
	if !hasStart || !hasEnd || l.Time.UnmarshalText(rest[timeAt:]) != nil {
		return l, nil, false
	}
	l.Stream = Stdout
	if quoted, ok = bytes.CutSuffix(rest[:timeAt], []byte(beforeStdout)); !ok {
		l.Stream = Stderr
		quoted, ok = bytes.CutSuffix(rest[:timeAt], []byte(beforeStderr))
	}
	return l, quoted, ok
}

// unmarshalEntry parses an entry in any layout.
func unmarshalEntry(entry []byte) (l Line, ok bool) {
	var e struct {
		Log    string    `json:"log"`
		Stream string    `json:"stream"`
		Time   time.Time `json:"time"`
	}
	if err := json.Unmarshal(entry, &e); err != nil {
		return Line{}, false
	}
	l = Line{Time: e.Time, Stream: Stdout, Data: []byte(e.Log)}
	if e.Stream == "stderr" {
		l.Stream = Stderr
	}
	return l, true
}
