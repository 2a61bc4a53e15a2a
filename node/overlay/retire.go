package overlay

import "errors"

// Retire stops the parts of a membership that talk to other nodes. The switch and the gateway
// bridge go on serving the containers on this node's own networks, until Stop.
func (m *Membership) Retire() error {
	m.close() // first: the balancers' resets reach other nodes only while this one is in gossip
	err := m.gossip.Stop(discoveryTimeout)
	m.overlay.relay.Store(nil)
	defer m.forget()
	return errors.Join(
		err,
		m.network.Stop(dataplaneTimeout),
		m.policy.Stop(dataplaneTimeout),
		m.sessions.Stop(dataplaneTimeout),
		m.paths.Stop(dataplaneTimeout),
		m.relay.Stop(dataplaneTimeout),
	)
}
