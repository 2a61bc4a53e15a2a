package gateway

// TracksConnection reports whether the gateway knows an open TCP connection of a connected guest.
func (g *Gateway) TracksConnection(guestID string) bool {
	s := g.session(guestID)
	if s == nil {
		return false
	}
	for addr, ep := range *s.ports.Load() {
		if ep.conns.HasOpen(addr) {
			return true
		}
	}
	return false
}
