package logs

import (
	"bytes"
	"encoding/json/jsontext"
	"math/rand/v2"
	"testing"
	"time"
)

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

// FuzzAppendEntry compares the encoder with the standard library's.
func FuzzAppendEntry(f *testing.F) {
	f.Add([]byte("a \"b\" \\ <é€😀\u2028\ufffd>\t\x00\x7f\xed\xa0\x80\xc0\x80\n\xe2\x82"))
	f.Add([]byte("\x01"))
	f.Add([]byte{})
	f.Add(randomBytes(maxLogLine))
	f.Fuzz(func(t *testing.T, data []byte) {
		if want, _ := jsontext.AppendQuote(nil, data); !bytes.Equal(appendQuoted(nil, data), want) {
			t.Fatalf("quoted %q, want %q", appendQuoted(nil, data), want)
		}
		now := time.Now()
		l, ok := unmarshalEntry(appendEntry(nil, Line{Time: now, Stream: Stderr, Data: data}))
		if !ok || l.Stream != Stderr || !l.Time.Equal(now) || string(l.Data) != string([]rune(string(data))) {
			t.Fatalf("read %+v, %t", l, ok)
		}
	})
}

// FuzzParseEntry passes random data from the disk to the reader of a log, and compares it with the standard library's.
func FuzzParseEntry(f *testing.F) {
	const rest = `,"stream":"stderr","time":"2026-01-02T03:04:05.6Z"}` + "\n"
	f.Add([]byte(`{"log":"x\u003c\ufffd\u2028\n"` + rest)) // as 0.12 has escaped them
	f.Add([]byte(`{"log":"torn{"log":"x\n"` + rest))
	f.Add([]byte(`{"log":"x","attrs":"y"` + rest))
	f.Add([]byte(`{"log":"x`))
	f.Fuzz(func(t *testing.T, entry []byte) {
		got, ok := parseEntry(nil, entry)
		want, wantOK := unmarshalEntry(entry)
		if ok != wantOK || got.Stream != want.Stream || !got.Time.Equal(want.Time) || !bytes.Equal(got.Data, want.Data) {
			t.Fatalf("got %+v, %t; want %+v, %t", got, ok, want, wantOK)
		}
	})
}

func BenchmarkQuote(b *testing.B) {
	data, buf := randomBytes(1<<20), make([]byte, 0, 8<<20)
	for name, quote := range map[string]func(){
		"table":    func() { appendQuoted(buf, data) },
		"jsontext": func() { jsontext.AppendQuote(buf, data) },
	} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(data)))
			for b.Loop() {
				quote()
			}
		})
	}
}
