package overlay

// ReviewConnections resets the connections that bypass the switch, if their sandboxes abort them.
func (m *Membership) ReviewConnections() { m.sockets.review() }
