package resolver

import (
	"slices"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// fromRecord answers with the addresses of a record. It notes the tasks among them in [directory.Answers].
func (c *client) fromRecord(q *query, r *record, on *index) *dns.Msg {
	reply := c.addresses(q, r.addresses(), on.snap.Version)
	for _, addr := range addressesIn(reply) {
		if ep := on.snap.Endpoints.At(addr); ep != nil && ep.ServiceID != "" && !r.outlasts(ep) {
			on.snap.Answers.Note(ep)
		}
	}
	return reply
}

// outlasts reports whether the record is an own name of a stable slot. That name has the same address during and after
// the stop of the slot's task, so no client gains by a wait.
func (r *record) outlasts(ep *directory.Endpoint) bool {
	return ep.Naming == directory.NamedAlways && slices.Contains(r.owners(), ep)
}
