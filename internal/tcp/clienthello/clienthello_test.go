package clienthello

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"reflect"
	"slices"
	"testing"
)

// A tape is a connection that records writes, and reads from a text.
type tape struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (c *tape) Read(b []byte) (int, error)  { return c.in.Read(b) }
func (c *tape) Write(b []byte) (int, error) { return c.out.Write(b) }

func helloFor(name string, protocols ...string) []byte {
	c := &tape{in: bytes.NewReader(nil)}
	_ = tls.Client(c, &tls.Config{ServerName: name, NextProtos: protocols, InsecureSkipVerify: true}).Handshake() //nolint:gosec // it gets no answer
	return c.out.Bytes()
}

// inRecords cuts the message of a record into records of a size.
func inRecords(record []byte, size int) (stream []byte) {
	for part := range slices.Chunk(record[recordHeaderLen:], size) {
		stream = slices.Concat(stream, []byte{recordHandshake, 3, 1, byte(len(part) >> 8), byte(len(part))}, part)
	}
	return stream
}

func read(stream []byte, size int) (h Hello, err error) {
	var r Reader
	err = ErrIncomplete
	for part := range slices.Chunk(stream, size) {
		if h, err = r.Feed(part); !errors.Is(err, ErrIncomplete) {
			break
		}
	}
	return h, err
}

func TestAnySegmentsAndRecords(t *testing.T) {
	for _, want := range []Hello{{"a.test", []string{"h2", "http/1.1"}}, {}} {
		hello := helloFor(want.ServerName, want.Protocols...)
		for _, stream := range [][]byte{hello, inRecords(hello, 1), inRecords(hello, 100), append(slices.Clone(hello), "early data"...)} {
			for _, size := range []int{1, 3, 20, len(stream)} {
				if got, err := read(stream, size); err != nil || !reflect.DeepEqual(got, want) {
					t.Errorf("%d bytes in parts of %d: %+v, %v", len(stream), size, got, err)
				}
			}
		}
	}
}

func TestErrors(t *testing.T) {
	hello := helloFor("a.test")
	one := []byte("\x00\x00\x06a.test")
	two := bytes.Replace(helloFor("a.test.twice.xx"), []byte("\x00\x00\x0fa.test.twice.xx"), slices.Concat(one, one), 1)
	for name, tc := range map[string]struct {
		stream []byte
		want   error
	}{
		"HTTP":            {[]byte("G"), ErrNotTLS},
		"a length of 22":  {[]byte{22, 0}, ErrNotTLS},
		"another message": {[]byte{22, 3, 1, 0, 9, 2}, ErrNotTLS},
		"a part":          {hello[:len(hello)-1], ErrIncomplete},
		"two names":       {two, ErrMalformed},
		"an alert inside": {append(inRecords(hello, 100)[:105], 21, 3), ErrMalformed},
		"endless":         {bytes.Repeat([]byte{22, 3, 1, 0, 0}, maxStream), ErrMalformed},
		"no contents":     {[]byte{22, 3, 1, 0, 4, 1, 0, 0, 0}, ErrMalformed},
	} {
		if got, err := read(tc.stream, 7); !errors.Is(err, tc.want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

// FuzzReader: the result does not depend on the segments, and a real server sees no other name.
func FuzzReader(f *testing.F) {
	f.Add(helloFor("a.test", "h2"), uint8(9))
	f.Add(inRecords(helloFor(""), 200), uint8(0))
	f.Fuzz(func(t *testing.T, stream []byte, size uint8) {
		whole, err := read(stream, len(stream)+1)
		if parts, partsErr := read(stream, int(size)+1); !errors.Is(partsErr, err) || !reflect.DeepEqual(parts, whole) {
			t.Fatalf("whole: %+v, %v; in parts: %+v, %v", whole, err, parts, partsErr)
		}
		_ = tls.Server(&tape{in: bytes.NewReader(stream)}, &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			if err == nil && h.ServerName != whole.ServerName {
				t.Errorf("the server sees %q, and the reader %q", h.ServerName, whole.ServerName)
			}
			return nil, io.EOF
		}}).Handshake()
	})
}
