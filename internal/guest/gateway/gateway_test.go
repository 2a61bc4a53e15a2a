package gateway_test

import (
	"crypto/ed25519"
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
)

func TestMain(m *testing.M) { guesttest.Main(m) }

// inVirtualTime runs a test with "a", the only manager of a new swarm. Its guests are rawGuests.
func inVirtualTime(t *testing.T, test func(*testing.T, *guesttest.Manager)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, guesttest.NewSwarm(t).OfflineManager("a")) })
}

// A rawGuest sends what the test tells it to, over a pipe: also what the real client never would.
type rawGuest struct {
	t     *testing.T
	token *wire.Token
	cert  *tls.Certificate

	// Of the latest connection.
	id       string
	link     *wire.Link
	messages chan *wire.Message // closed at its end
}

func newRawGuest(t *testing.T, token string) *rawGuest {
	t.Helper()
	parsed, err := wire.ParseToken(token)
	guesttest.Check(t, err)
	_, key, _ := ed25519.GenerateKey(nil)
	cert, err := wire.Certificate(key)
	guesttest.Check(t, err)
	return &rawGuest{t: t, token: parsed, cert: cert}
}

// joinRaw returns a connected guest of a new invitation.
func joinRaw(t *testing.T, m *guesttest.Manager, req types.InviteRequest) *rawGuest {
	t.Helper()
	g := newRawGuest(t, m.Invite(req))
	guesttest.Check(t, g.join(m))
	return g
}

func (g *rawGuest) join(m *guesttest.Manager) error {
	return g.connect(m, wire.Hello{Secret: g.token.Secret[:]})
}

// connect returns the manager's refusal, or nil. An earlier connection stays open.
func (g *rawGuest) connect(m *guesttest.Manager, hello wire.Hello) error {
	hello.Revision = wire.Revision
	return g.open(m, &wire.Message{Hello: &hello})
}

// open is like connect for any first message.
func (g *rawGuest) open(m *guesttest.Manager, first *wire.Message) error {
	near, far := net.Pipe()
	m.Accept(far)
	conn := tls.Client(near, wire.ClientTLS(g.token.InvitationID(), g.token.Pin, g.cert))
	if err := conn.Handshake(); err != nil {
		return err
	}
	link := wire.New(wire.Config{Conn: conn, Deliver: func([]byte, int) {}, Counters: new(wire.Counters)})
	messages := make(chan *wire.Message, 1000)
	var reader sync.WaitGroup
	reader.Go(func() {
		defer close(messages)
		for message, err := link.Read(); err == nil; message, err = link.Read() {
			messages <- message
		}
	})
	g.t.Cleanup(func() {
		link.Close()
		reader.Wait()
	})
	g.link, g.messages = link, messages
	link.Write(first)
	answer, err := g.await(func(m *wire.Message) bool { return m.Welcome != nil })
	if err == nil {
		g.id = answer.Welcome.GuestID
	}
	return err
}

// await returns the next message that matches, or the next refusal, or net.ErrClosed.
func (g *rawGuest) await(matches func(*wire.Message) bool) (*wire.Message, error) {
	for m := range g.messages {
		if m.Error != nil {
			return nil, m.Error
		}
		if matches(m) {
			return m, nil
		}
	}
	return nil, net.ErrClosed
}

// end waits for the end of the connection, and returns its reason.
func (g *rawGuest) end() error {
	_, err := g.await(func(*wire.Message) bool { return false })
	return err
}

func (g *rawGuest) request(m wire.Message) (*wire.Message, error) {
	m.ID = 1
	g.link.Write(&m)
	return g.await(func(answer *wire.Message) bool { return answer.ID == m.ID })
}

func (g *rawGuest) attach(req wire.Attach) error {
	_, err := g.request(wire.Message{Attach: &req})
	return err
}
