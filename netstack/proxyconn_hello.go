package netstack

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/tcp/clienthello"
)

var errUnlistedName = errors.New("the TLS name is not among the task's allowed hosts")

// A helloCheck holds back the upload of a [hostPair] until it has read the TLS ClientHello or found another protocol.
type helloCheck struct {
	pass    *allowlist.Pass
	denials *atomic.Uint64
	out     *fdWriter
	reader  clienthello.Reader
	decided bool
	denied  bool
	pending []byte // from the client, and not written yet
}

// Write implements [io.Writer]. It takes all of b, unless b goes to the socket directly.
func (h *helloCheck) Write(b []byte) (int, error) {
	if !h.decided {
		h.read(b)
	}
	if h.decided && !h.denied && len(h.pending) == 0 {
		return h.out.Write(b)
	}
	h.pending = append(h.pending, b...)
	return len(b), nil
}

func (h *helloCheck) read(b []byte) {
	hello, err := h.reader.Feed(b)
	h.decided = !errors.Is(err, clienthello.ErrIncomplete)
	switch {
	case !h.decided:
	case errors.Is(err, clienthello.ErrNotTLS):
		h.pass.NoteOther(b)
	case !h.pass.AdmitHello(hello.ServerName, err == nil):
		h.denied = true
		h.denials.Add(1)
	}
}

// holds reports whether the pending bytes have to wait for the rest of the ClientHello.
func (h *helloCheck) holds() bool { return !h.decided && h.pass.HoldsHello() }

// uploadHello copies from the endpoint to p.writer through the helloCheck.
func (p *hostPair) uploadHello() (n int, err error) {
	h := p.hello
	if len(h.pending) > 0 && !h.holds() {
		n, _ = p.writer.Write(h.pending) // the writer keeps the error
		h.pending = h.pending[n:]
	} else {
		n, err = readEndpoint(p.ep, h)
	}
	switch {
	case h.denied, errors.Is(err, io.EOF) && len(h.pending) > 0: // a part of a ClientHello may have a name too
		return 0, errUnlistedName
	case h.decided && len(h.pending) == 0:
		p.hello = nil
	}
	return n, err
}
