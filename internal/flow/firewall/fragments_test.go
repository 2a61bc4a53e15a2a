package firewall

import "testing"

func TestFragmentsEndWithTheirFlow(t *testing.T) {
	f := newWarmFilter(accepts(web))
	later := func() []byte { return fragment(datagram(web, server), 1480) }
	play(t, f, step{segment(web, server, syn), Pass}, step{later(), Pass})
	f.SetRules(accepts(api))
	f.Review()
	play(t, f, step{later(), Drop})
}
