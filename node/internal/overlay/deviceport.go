package overlay

import (
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// A SandboxPort connects a sandbox to the switch.
type SandboxPort struct {
	*dataplane.Port
	unregister func() // ends new connections by sockets of the kernel
	unwatch    func() // ends the counting of the kernel's drops
}

// ConnectSandbox connects the queues of a sandbox's device to the switch, until the result is closed. On the gateway
// bridge a port without queues is a NAT port. session opens sockets inside the sandbox.
func (m *Membership) ConnectSandbox(cfg dataplane.PortConfig, isVeth bool, session *sandbox.Session) (*SandboxPort, error) {
	m.wake()
	unwatch, add := m.watchQueue(cfg, isVeth), m.sw.AddPort
	if len(cfg.Queues) == 0 && cfg.NetworkID == BridgeID {
		add = m.sw.AddNATPort
	}
	port, err := add(cfg)
	if err != nil {
		unwatch()
		return nil, err
	}
	end := localEnd{session: session, port: port, alias: cfg.Alias, host: cfg.Host}
	return &SandboxPort{port, m.sockets.add(cfg.NetworkID, cfg.Addrs, end), unwatch}, nil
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
func (p *SandboxPort) Close() error {
	p.unregister()
	p.unwatch()
	return p.Port.Close()
}
