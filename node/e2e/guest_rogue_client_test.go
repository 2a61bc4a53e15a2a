package e2e

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/userstack"
)

// A rogue is a guest of our own that speaks the wire format and ignores the rules.
type rogue struct {
	t       *testing.T
	conn    *tls.Conn
	link    *wire.Link
	answers chan *wire.Message // and the last message
	closed  chan struct{}
	stack   atomic.Pointer[userstack.Stack] // gets all packets
	deaf    sync.Mutex                      // held: it reads no further message
	lastID  uint64

	mu    sync.Mutex
	heard strings.Builder // all messages, as JSON
}

// dialFrom opens a TCP connection from a host.
func dialFrom(t *testing.T, host *lab.Host, addr string) (conn net.Conn) {
	t.Helper()
	if err := host.Do(func() (err error) { conn, err = net.Dial("tcp", addr); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func parseInvitation(t *testing.T, text string) *wire.Token {
	t.Helper()
	token, err := wire.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func newGuestKey(t *testing.T) *tls.Certificate {
	_, key, _ := ed25519.GenerateKey(nil)
	cert, err := wire.Certificate(key)
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// greetManager says hello to a manager, and returns the first answer.
func greetManager(t *testing.T, host *lab.Host, manager string, token *wire.Token, key *tls.Certificate, secret []byte) (*rogue, *wire.Message, error) {
	t.Helper()
	r := &rogue{t: t, answers: make(chan *wire.Message, 1000), closed: make(chan struct{})}
	r.conn = tls.Client(dialFrom(t, host, hostPort(manager, 2377)), wire.ClientTLS(token.InvitationID(), token.Pin, key))
	r.link = wire.New(wire.Config{Conn: r.conn, Counters: new(wire.Counters), Deliver: func(frame []byte, packets int) {
		if s := r.stack.Load(); s != nil {
			s.Deliver(frame, packets)
		}
	}})
	t.Cleanup(r.link.Close)
	if err := r.link.Write(&wire.Message{Hello: &wire.Hello{Secret: secret, Hostname: "rogue\x1b[2J", Ephemeral: true, Revision: wire.Revision}}); err != nil {
		return nil, nil, err
	}
	first, err := r.link.Read()
	go r.read()
	return r, first, err
}

// joinAsRogue returns a rogue that a manager has welcomed.
func joinAsRogue(t *testing.T, host *lab.Host, manager, invitation string) *rogue {
	t.Helper()
	token := parseInvitation(t, invitation)
	r, first, err := greetManager(t, host, manager, token, newGuestKey(t), token.Secret[:])
	if err != nil || first.Welcome == nil {
		t.Fatalf("no welcome: %+v, %v", first, err)
	}
	r.note(first)
	return r
}

func (r *rogue) read() {
	defer close(r.closed)
	for {
		m, err := r.link.Read()
		if err != nil {
			return
		}
		r.note(m)
		if m.ID != 0 || m.Error != nil {
			r.answers <- m
		}
		r.deaf.Lock()
		r.deaf.Unlock() //nolint:staticcheck // it only waits
	}
}

func (r *rogue) note(m *wire.Message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	json.NewEncoder(&r.heard).Encode(m)
}

func (r *rogue) all() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.heard.String()
}

func (r *rogue) ask(m *wire.Message) *wire.Message {
	r.t.Helper()
	r.lastID++
	m.ID = r.lastID
	r.link.Write(m)
	select {
	case answer := <-r.answers:
		return answer
	case <-time.After(patience):
		r.t.Fatal("the manager does not answer")
		return nil
	}
}

// refused fails the test unless the manager refuses a request with a text.
func (r *rogue) refused(text string, m *wire.Message) {
	r.t.Helper()
	if answer := r.ask(m); answer.Error == nil || !strings.Contains(answer.Error.Text, text) {
		sent, _ := json.Marshal(m)
		got, _ := json.Marshal(answer)
		r.t.Errorf("%s is answered by %s, want an error with %q", sent, got, text)
	}
}

func attachMessage(key, networkID string, names ...string) *wire.Message {
	return &wire.Message{Attach: &wire.Attach{Endpoint: key, Network: networkID, Names: names}}
}

func (r *rogue) attach(key, networkID string, names ...string) netip.Addr {
	r.t.Helper()
	answer := r.ask(attachMessage(key, networkID, names...))
	if answer.Attached == nil {
		r.t.Fatalf("no address: %v", answer.Error)
	}
	return answer.Attached.Addr.Addr()
}

// claim makes the rogue send from an address, whoever has it.
func (r *rogue) claim(addr netip.Addr) *userstack.Stack {
	r.t.Helper()
	s, err := userstack.New(userstack.Config{Addr: netip.PrefixFrom(addr, 0), MTU: wire.MTU, Send: r.link.Send})
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(s.Close)
	r.stack.Store(s)
	return s
}

// connects reports whether a TCP connection from the claimed address succeeds in time.
func (r *rogue) connects(to string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := r.stack.Load().DialContext(ctx, "tcp", netip.MustParseAddrPort(to))
	if err != nil {
		return err
	}
	return conn.Close()
}

func (r *rogue) waitClosed() {
	r.t.Helper()
	select {
	case <-r.closed:
	case <-time.After(patience):
		r.t.Error("the manager keeps the connection")
	}
}

// waitHeard waits until the manager has said a text.
func (r *rogue) waitHeard(m *node, text string) {
	m.t.Helper()
	eventually.NoError(m.t, "the guest hears "+text, func() error {
		if !strings.Contains(r.all(), text) {
			return fmt.Errorf("only %s", r.all())
		}
		return nil
	})
}
