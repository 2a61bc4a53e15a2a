package workload

import (
	"context"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// Listeners returns the sockets on which the task's processes listen; none before its init has connected.
func (t *Task) Listeners() ([]listeners.Socket, error) {
	if session := t.initSession(); session != nil {
		return session.Listeners()
	}
	return nil, nil
}

// DialInside connects to an address as a process of the task would.
func (t *Task) DialInside(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	if session := t.initSession(); session != nil {
		return session.Dial(ctx, network, to)
	}
	return nil, sandbox.ErrDetached
}
