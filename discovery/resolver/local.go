package resolver

import "github.com/miekg/dns"

// AnswerLocally answers a DNS message from scope's networks alone: all other names do not exist.
// reply is nil if the message is no query. If learning is true, the name may still become known on
// a network that was just joined, and the caller should ask again.
func (s *Server) AnswerLocally(scope Scope, query []byte) (reply []byte, learning bool) {
	c := s.client(scope)
	q, msg := c.read(query, true)
	if q != nil {
		msg, learning = c.known(q)
		if msg == nil {
			msg = c.guestOrNothing(q)
		}
	}
	if msg == nil {
		return nil, false
	}
	return pack(msg, dns.MaxMsgSize, nil), learning
}

// guestOrNothing answers a question that would be forwarded if there were anything outside.
func (c *client) guestOrNothing(q *query) *dns.Msg {
	if g, ok := c.guestName(q.name, c.networks(nil)); ok {
		return c.fromGuest(q, g)
	}
	return q.failure(dns.RcodeNameError)
}
