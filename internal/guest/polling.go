package guest

import (
	"log/slog"
	"sync"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// SetPoller makes a switch read the guest's datagrams, so that one thread serves both directions. Call it
// with nil when the switch stops.
func (c *Client) SetPoller(p wire.Poller) {
	c.polling.mu.Lock()
	defer c.polling.mu.Unlock()
	c.polling.poller = p
	c.polling.applyLocked()
}

// polling gives the socket of each session to the client's poller.
type polling struct {
	log *slog.Logger

	mu     sync.Mutex
	poller wire.Poller  // nil: none
	socket *wire.Socket // the latest; it may be closed
}

func (p *polling) setSocket(s *wire.Socket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.socket = s
	if p.poller != nil {
		p.applyLocked()
	}
}

func (p *polling) applyLocked() {
	if p.socket == nil {
		return
	}
	if err := p.socket.SetPoller(p.poller); err != nil {
		p.log.Warn("packets use the TLS connection instead of UDP, which is slower", "error", err)
	}
}
