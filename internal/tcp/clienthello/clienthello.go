// Package clienthello reads the server name and the protocols that a TLS client sends in the clear (RFC 8446 §4.1.2).
// It takes the bytes of a stream as they arrive, and does not block.
package clienthello

import (
	"encoding/binary"
	"errors"

	"golang.org/x/crypto/cryptobyte"
)

const (
	// maxStream limits the records of a ClientHello, in bytes. Usual ones have less than 2,000.
	maxStream = 64 << 10

	recordHeaderLen  = 5
	messageHeaderLen = 4
	randomLen        = 32

	recordHandshake = 22
	majorVersion    = 3
	typeClientHello = 1
	extensionName   = 0  // RFC 6066 §3
	extensionALPN   = 16 // RFC 7301
	nameTypeHost    = 0
)

var (
	// ErrIncomplete means that more bytes are needed.
	ErrIncomplete = errors.New("the ClientHello is incomplete")
	// ErrNotTLS means that the stream is of another protocol.
	ErrNotTLS = errors.New("the client does not begin with a TLS ClientHello")
	// ErrMalformed means that the stream begins like a ClientHello, but is invalid, ambiguous or too long.
	ErrMalformed = errors.New("malformed ClientHello")
)

// A Hello is a ClientHello.
type Hello struct {
	ServerName string // as it was sent; empty: none
	Protocols  []string
}

// A Reader reads the ClientHello of one stream. The zero value is at the stream's start.
type Reader struct {
	header  [recordHeaderLen]byte
	filled  int    // bytes of header
	left    int    // bytes of the current record
	total   int    // bytes of the stream
	message []byte // the contents of the records
}

// Feed takes the next bytes of the stream, which it does not keep. Call it again only after [ErrIncomplete].
func (r *Reader) Feed(b []byte) (Hello, error) {
	for len(b) > 0 {
		take := r.takeHeader
		if r.left > 0 {
			take = r.takeContents
		}
		n, err := take(b)
		b, r.total = b[n:], r.total+n
		switch body, complete := r.body(); {
		case err != nil:
			return Hello{}, err
		case r.total > maxStream:
			return Hello{}, ErrMalformed
		case complete:
			return parse(body)
		}
	}
	return Hello{}, ErrIncomplete
}

func (r *Reader) takeHeader(b []byte) (n int, err error) {
	n = copy(r.header[r.filled:], b)
	r.filled += n
	otherVersion := r.filled > 1 && r.header[1] != majorVersion
	isOther := r.header[0] != recordHandshake || otherVersion
	switch {
	case isOther && r.total < recordHeaderLen:
		return n, ErrNotTLS
	case isOther:
		return n, ErrMalformed
	case r.filled == recordHeaderLen:
		r.filled, r.left = 0, int(binary.BigEndian.Uint16(r.header[3:]))
	}
	return n, nil
}

func (r *Reader) takeContents(b []byte) (n int, err error) {
	if len(r.message) == 0 && b[0] != typeClientHello {
		return 0, ErrNotTLS
	}
	n = min(len(b), r.left)
	r.message, r.left = append(r.message, b[:n]...), r.left-n
	return n, nil
}

// body returns the message without its header, if all of it has arrived.
func (r *Reader) body() (body cryptobyte.String, complete bool) {
	if len(r.message) < messageHeaderLen {
		return nil, false
	}
	s := cryptobyte.String(r.message[1:])
	complete = s.ReadUint24LengthPrefixed(&body)
	return body, complete
}

func parse(s cryptobyte.String) (h Hello, err error) {
	const versionLen = 2
	var skipped, extensions cryptobyte.String
	// The session's ID, the cipher suites and the methods of compression follow the random bytes.
	ok := s.Skip(versionLen+randomLen) && s.ReadUint8LengthPrefixed(&skipped) && s.ReadUint16LengthPrefixed(&skipped) && s.ReadUint8LengthPrefixed(&skipped)
	if ok && !s.Empty() {
		ok = s.ReadUint16LengthPrefixed(&extensions) && s.Empty()
	}
	for ok && !extensions.Empty() {
		var kind uint16
		var data cryptobyte.String
		ok = extensions.ReadUint16(&kind) && extensions.ReadUint16LengthPrefixed(&data) && h.readExtension(kind, data)
	}
	if !ok {
		return Hello{}, ErrMalformed
	}
	return h, nil
}

func (h *Hello) readExtension(kind uint16, data cryptobyte.String) (ok bool) {
	if kind != extensionName && kind != extensionALPN {
		return true
	}
	var list cryptobyte.String
	ok = data.ReadUint16LengthPrefixed(&list) && data.Empty()
	for ok && !list.Empty() {
		if kind == extensionName {
			ok = h.readName(&list)
			continue
		}
		var protocol cryptobyte.String
		ok = list.ReadUint8LengthPrefixed(&protocol)
		h.Protocols = append(h.Protocols, string(protocol))
	}
	return ok
}

// readName refuses a second name: servers differ in which one they take.
func (h *Hello) readName(list *cryptobyte.String) bool {
	var kind uint8
	var name cryptobyte.String
	if !list.ReadUint8(&kind) || !list.ReadUint16LengthPrefixed(&name) || kind != nameTypeHost || h.ServerName != "" {
		return false
	}
	h.ServerName = string(name)
	return true
}
