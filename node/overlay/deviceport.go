package overlay

import (
	"io"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/sandbox"
)

// A devicePort connects a sandbox's device to the switch.
type devicePort struct {
	port       io.Closer
	unregister func() // ends new connections by sockets of the kernel
	unwatch    func() // ends the counting of the kernel's drops
}

// ConnectDevice connects the queues of a sandbox's device to the switch, until the result
// is closed. session opens sockets inside the sandbox.
func (m *Membership) ConnectDevice(cfg dataplane.PortConfig, isVeth bool, session *sandbox.Session) (io.Closer, error) {
	m.wake()
	unwatch := m.watchQueue(cfg, isVeth)
	port, err := m.sw.AddPort(cfg)
	if err != nil {
		unwatch()
		return nil, err
	}
	end := localEnd{session: session, port: port, alias: cfg.Alias}
	return devicePort{port, m.sockets.add(cfg.NetworkID, cfg.Addrs, end), unwatch}, nil
}

// watchQueue counts the packets that the kernel drops because a sandbox sends faster than the switch reads.
func (m *Membership) watchQueue(cfg dataplane.PortConfig, isVeth bool) (stop func()) {
	if len(cfg.Queues) == 0 || cfg.PID == nil {
		return func() {}
	}
	if isVeth {
		return watchVeth(m.drops, cfg.Queues[0])
	}
	return watchTUN(m.drops, cfg.Queues[0], cfg.PID())
}

// Close implements [io.Closer].
func (p devicePort) Close() error {
	p.unregister()
	p.unwatch()
	return p.port.Close()
}
